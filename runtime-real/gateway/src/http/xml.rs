//! Rewrites XML request bodies into the subset that `s3s` reads correctly.
//!
//! `s3s` drops CDATA sections, ignores document type and encoding declarations, skips elements with a
//! namespace prefix, keeps carriage returns, reads `1.5` as 1, and rejects most character references above
//! U+FFFF. Several of these would make it act on the wrong key. The output has only tags, text, `&amp;` and
//! `&lt;`. `s3s` still checks the nesting and the schema.

use axum::http::{HeaderMap, Method};
use bytes::Bytes;
use s3s::{S3Error, S3Result, s3_error};

use super::schema::{self, Schema};
use super::unsupported::{Level, Query};
use crate::body::Kind;
use crate::checksums::DeclaredChecksums;

/// Elements whose content is an integer.
pub(super) const INTEGERS: [&str; 10] = [
    "PartNumber",
    "Size",
    "Days",
    "Years",
    "DaysAfterInitiation",
    "NoncurrentDays",
    "NewerNoncurrentVersions",
    "MaxAgeSeconds",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
];
/// The white space of XML.
pub(super) const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

/// Marks a request whose body is a document that the gateway acts on.
#[derive(Clone, Copy)]
pub(super) enum Document {
    Xml(Option<Schema>),
    /// The list of parts of `CompleteMultipartUpload`.
    Parts,
    /// A bucket policy, which is JSON.
    Policy,
}

/// A request's normalized XML body, for the handlers that need elements which `s3s` skips.
#[derive(Clone)]
pub(crate) struct Normalized(pub(crate) Bytes);

/// Returns the kind of document in a request, if the gateway implements it. `path` begins with the bucket.
pub(super) fn document_of(method: &Method, path: &str, query: &Query) -> Option<Document> {
    let has = |wanted: &str| query.iter().any(|(name, _)| name == wanted);
    let is_bucket = || Level::of(path) == Level::Bucket;
    Some(match *method {
        Method::POST if has("delete") => Document::Xml(None),
        Method::POST if has("uploadId") => Document::Parts,
        Method::PUT if has("cors") => Document::Xml(Some(schema::CORS)),
        Method::PUT if has("lifecycle") => Document::Xml(Some(schema::LIFECYCLE)),
        Method::PUT if has("tagging") => Document::Xml(Some(schema::TAGGING)),
        Method::PUT if has("versioning") => Document::Xml(Some(schema::VERSIONING)),
        Method::PUT if has("object-lock") => Document::Xml(Some(schema::OBJECT_LOCK)),
        Method::PUT if has("retention") => Document::Xml(Some(schema::RETENTION)),
        Method::PUT if has("legal-hold") => Document::Xml(Some(schema::LEGAL_HOLD)),
        Method::PUT if has("policy") => Document::Policy,
        Method::PUT if has("acl") && !has("uploadId") => Document::Xml(None),
        // Without any other name in the query, the request creates the bucket.
        Method::PUT
            if is_bucket() && query.iter().all(|(name, _)| name.to_ascii_lowercase().starts_with("x-")) =>
        {
            Document::Xml(None)
        }
        _ => return None,
    })
}

impl Document {
    pub(super) fn kind(self) -> Kind {
        match self {
            Document::Policy => Kind::Policy,
            Document::Xml(_) | Document::Parts => Kind::Xml,
        }
    }

    /// Returns the checksums that a request declares for this document.
    pub(super) fn checksums(self, headers: &HeaderMap) -> S3Result<DeclaredChecksums> {
        let declared = DeclaredChecksums::of(headers)?;
        Ok(match self {
            // These headers describe the completed object.
            Document::Parts => DeclaredChecksums { values: Default::default(), ..declared },
            Document::Xml(_) | Document::Policy => declared,
        })
    }

    /// Normalizes an XML body, and checks its structure.
    pub(super) fn read(self, body: Vec<u8>) -> S3Result<Bytes> {
        if let Document::Policy = self {
            return Ok(body.into());
        }
        let text = normalize(&body)?;
        if let Document::Xml(Some(schema)) = self {
            schema::check(schema, &text)?;
        }
        Ok(text.into())
    }
}

/// Returns the name with which the inside of a tag begins. It is empty for an end tag.
fn name_in(tag: &str) -> &str {
    tag.split(|c| SPACE.contains(&c) || c == '/' || c == '>').next().unwrap_or_default()
}

pub(super) fn malformed(reason: &str) -> S3Error {
    s3_error!(MalformedXML, "the XML document is not accepted: {reason}")
}

/// Returns a document with the same meaning, at most five times as long.
pub(super) fn normalize(document: &[u8]) -> S3Result<String> {
    let text = std::str::from_utf8(document).map_err(|_| malformed("it is not encoded in UTF-8"))?;
    // XML 1.0, section 2.11: a carriage return survives only as a character reference.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let mut rest = text.as_str();
    let mut output = String::with_capacity(text.len());
    let is_ascii = text.is_ascii();
    // The current element and where its content begins in `output`, if it must be an integer.
    let mut integer = None;
    while let Some(at) = rest.find(['<', '&']) {
        output.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(name) = take(&mut rest, "&", ";")? {
            push_escaped(&mut output, reference(name)?);
        } else if let Some(data) = take(&mut rest, "<![CDATA[", "]]>")? {
            data.chars().for_each(|character| push_escaped(&mut output, character));
        } else if let Some(instruction) = take(&mut rest, "<?", "?>")? {
            check_encoding(instruction, is_ascii)?;
        } else if take(&mut rest, "<!--", "-->")?.is_none() {
            let (name, tag) = take_tag(&mut rest)?;
            if let Some((element, start)) = integer {
                trim_integer(&mut output, element, start)?;
            }
            output.push_str(tag);
            integer = INTEGERS.contains(&name).then_some((name, output.len()));
        }
    }
    output.push_str(rest);
    Ok(output)
}

/// If `rest` begins with `open`, consumes it up to and including `close`, and returns what is between them.
fn take<'a>(rest: &mut &'a str, open: &str, close: &str) -> S3Result<Option<&'a str>> {
    let Some(opened) = rest.strip_prefix(open) else { return Ok(None) };
    let (inner, after) =
        opened.split_once(close).ok_or_else(|| malformed(&format!("`{open}` is not closed by `{close}`")))?;
    *rest = after;
    Ok(Some(inner))
}

/// Consumes the tag at the start of `rest`. Returns the element's name (empty for an end tag) and the whole
/// tag.
pub(super) fn take_tag<'a>(rest: &mut &'a str) -> S3Result<(&'a str, &'a str)> {
    if rest.starts_with("<!") {
        return Err(malformed("document type and entity declarations are not supported"));
    }
    let mut quote = None;
    let end = rest[1..].find(|character| {
        match quote {
            Some(open) if open == character => quote = None,
            None if matches!(character, '"' | '\'') => quote = Some(character),
            _ => {}
        }
        character == '<' || character == '>' && quote.is_none()
    });
    let end = end.filter(|end| rest[end + 1..].starts_with('>'));
    let (tag, after) = rest.split_at(end.ok_or_else(|| malformed("a tag is not closed"))? + 2);
    let name = name_in(&tag[1..]);
    if name.contains(':') {
        return Err(malformed("element names with a namespace prefix are not supported"));
    }
    *rest = after;
    Ok((name, tag))
}

fn push_escaped(output: &mut String, character: char) {
    match character {
        '&' => output.push_str("&amp;"),
        '<' => output.push_str("&lt;"),
        other => output.push(other),
    }
}

/// The character for which `&name;` stands.
fn reference(name: &str) -> S3Result<char> {
    let (digits, radix) = match name {
        "amp" => return Ok('&'),
        "lt" => return Ok('<'),
        "gt" => return Ok('>'),
        "quot" => return Ok('"'),
        "apos" => return Ok('\''),
        _ if name.starts_with("#x") => (&name[2..], 16),
        _ if name.starts_with('#') => (&name[1..], 10),
        _ => return Err(malformed("it refers to an undefined entity; write `&` as `&amp;`")),
    };
    let code = u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'));
    let is_allowed = |c: &char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    let character = code.and_then(char::from_u32).filter(is_allowed);
    character.ok_or_else(|| malformed("a character reference does not name a character of XML 1.0"))
}

/// Rejects an XML declaration under which the document's bytes would mean other characters than in UTF-8.
fn check_encoding(instruction: &str, is_ascii: bool) -> S3Result<()> {
    let declaration = instruction.strip_prefix("xml").filter(|rest| rest.starts_with(SPACE));
    let Some((_, after)) = declaration.and_then(|text| text.split_once("encoding")) else { return Ok(()) };
    let name = after.split(['"', '\'']).nth(1).unwrap_or_default().to_ascii_lowercase();
    let extends_ascii = ["us-ascii", "ascii", "iso-8859-", "latin", "windows-125"];
    let is_compatible = is_ascii && extends_ascii.iter().any(|prefix| name.starts_with(prefix));
    if is_compatible || name == "utf-8" || name == "utf8" {
        Ok(())
    } else {
        Err(malformed("it declares an encoding other than UTF-8"))
    }
}

/// Removes the white space around the integer at `output[start..]`, and rejects anything but an integer.
fn trim_integer(output: &mut String, element: &str, start: usize) -> S3Result<()> {
    let content = output.split_off(start);
    let number = content.trim_matches(SPACE);
    if !number.is_empty() && number.parse::<i64>().is_err() {
        return Err(malformed(&format!("the element {element} must be an integer")));
    }
    output.push_str(number);
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use s3s::dto::Delete;
    use s3s::xml::{Deserialize as _, Deserializer};

    use super::*;

    /// The key that `DeleteObjects` acts on, or `None` if the document is rejected.
    fn parsed_key(prolog: &str, key: &str) -> Option<String> {
        let document = format!("{prolog}<Delete xmlns='a>b'><Object><Key>{key}</Key></Object></Delete>");
        let document = normalize(document.as_bytes()).ok()?;
        let mut delete = Delete::deserialize(&mut Deserializer::new(document.as_bytes())).ok()?;
        Some(delete.objects.remove(0).key)
    }

    #[test]
    fn every_spelling_of_a_key_is_read_as_that_key() {
        for (written, key) in [
            ("log<![CDATA[.old]]>", "log.old"),
            ("<![CDATA[a&amp;<!--b-->]]]]><![CDATA[>]]>", "a&amp;<!--b-->]]>"),
            ("a<!-- <![CDATA[x]]> &none; -->b<?pi <![CDATA[y]]>?>c", "abc"),
            ("&amp;lt;&#38;amp;&lt;&gt;&quot;&apos;", "&lt;&amp;<>\"'"),
            ("&#x1F600;&#233;&#xD;&#10;", "\u{1f600}é\r\n"),
            (" a\r\nb\rc ", " a\nb\nc "),
        ] {
            assert_eq!(parsed_key("", written).as_deref(), Some(key), "{written}");
        }
        assert_eq!(parsed_key("\u{feff}<?xml version='1.0' encoding='UTF-8'?>", "é").as_deref(), Some("é"));
        assert_eq!(parsed_key("<?xml version='1.0' encoding='ISO-8859-1'?>", "e").as_deref(), Some("e"));
    }

    #[test]
    fn documents_that_could_be_misread_are_rejected() {
        for key in [
            "a<![CDATA[b",
            "a<![cdata[b]]>",
            "a<!--b",
            "a&b",
            "&nbsp;",
            "&#+65;",
            "&#0;",
            "&#xD800;",
            "&#x110000;",
            "a<b/>c",
            "a</Key><s3:ETag>1</s3:ETag></Object><Object><Key>b",
            "a</Key><Size>1.5</Size></Object><Object><Key>b",
        ] {
            assert_eq!(parsed_key("", key), None, "{key}");
        }
        assert_eq!(parsed_key("<!DOCTYPE Delete [<!ENTITY lt 'x'>]>", "&lt;"), None);
        assert_eq!(parsed_key("<?xml version='1.0' encoding='ISO-8859-1'?>", "é"), None);
        assert!(normalize(b"<Key>\xe9</Key>").is_err());
    }

    #[test]
    fn white_space_around_an_integer_is_removed() {
        let normalized = normalize(b"<PartNumber>\n 1<![CDATA[2]]> </PartNumber>").unwrap();
        assert_eq!(normalized, "<PartNumber>12</PartNumber>");
    }

    proptest! {
        #[test]
        fn any_mix_of_spellings_round_trips(characters in prop::collection::vec(("[ -~é😀]", 0..3), 1..20)) {
            let spell = |(text, style): &(String, i32)| match style {
                0 => format!("<![CDATA[{text}]]>"),
                1 => format!("&#{};", u32::from(text.chars().next().unwrap())),
                _ => format!("{}<!--x-->", text.replace('&', "&amp;").replace('<', "&lt;")),
            };
            let key: String = characters.iter().map(|(text, _)| text.as_str()).collect();
            prop_assert_eq!(parsed_key("", &characters.iter().map(spell).collect::<String>()), Some(key));
        }

        #[test]
        fn arbitrary_markup_gives_bounded_output_without_a_panic(
            text in r#"(<|>|&|;|#|x|é|'|"|/|<!--|-->|<\?xml |\?>|<!\[CDATA\[|\]\]>|<Size>|encoding|1){0,24}"#
        ) {
            prop_assert!(normalize(text.as_bytes()).map_or(0, |output| output.len()) <= 5 * text.len());
        }
    }
}
