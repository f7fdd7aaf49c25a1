//! The patterns of a policy: text with the wildcards `*` and `?` and the variable `${aws:username}`.

/// What `*` and `?` mean in a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wildcards {
    Expanded,
    Literal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MatchTarget {
    Object,
    Bucket,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Token {
    Literal(char),
    AnyCharacter,
    AnyText,
    UserName,
}

#[derive(Clone, Debug)]
pub(super) struct Pattern(Vec<Token>);

impl Pattern {
    /// Fails with the text of an unknown variable.
    pub(super) fn parse(text: &str, wildcards: Wildcards) -> Result<Pattern, &str> {
        let mut tokens = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let length = if rest.starts_with("${") {
                rest.find('}').map_or(rest.len(), |at| at + 1)
            } else {
                first.len_utf8()
            };
            let piece;
            (piece, rest) = rest.split_at(length);
            tokens.push(match piece {
                "*" if wildcards == Wildcards::Expanded => Token::AnyText,
                "?" if wildcards == Wildcards::Expanded => Token::AnyCharacter,
                "${*}" => Token::Literal('*'),
                "${?}" => Token::Literal('?'),
                "${$}" => Token::Literal('$'),
                _ if piece.eq_ignore_ascii_case("${aws:username}") => Token::UserName,
                _ if piece.starts_with("${") => return Err(piece),
                _ => Token::Literal(first),
            });
        }
        Ok(Pattern(tokens))
    }

    /// Whether the part before the first slash matches `bucket` for some user.
    pub(super) fn can_name(&self, bucket: &str) -> bool {
        let first = self.0.iter().take_while(|token| **token != Token::Literal('/'));
        let first = first.map(|token| if *token == Token::UserName { Token::AnyText } else { *token });
        Pattern(first.collect()).matches(bucket, None)
    }

    /// Whether a pattern that can name a bucket can match an object in it, or else the bucket itself.
    pub(super) fn can_match(&self, target: MatchTarget) -> bool {
        let has_slash = self.0.contains(&Token::Literal('/'));
        if target == MatchTarget::Object { has_slash || self.0.contains(&Token::AnyText) } else { !has_slash }
    }

    /// Returns a text that matches, with an `x` for each wildcard and variable.
    pub(super) fn example(&self) -> String {
        self.0
            .iter()
            .map(|token| if let Token::Literal(character) = token { *character } else { 'x' })
            .collect()
    }

    /// A user's name matches only itself, even if it contains a wildcard. Without a user, a pattern with the
    /// variable matches nothing. Takes at most the product of both lengths in time.
    pub(super) fn matches(&self, text: &str, user: Option<&str>) -> bool {
        let mut at = 0;
        let mut rest = text;
        // Where to continue if the last `*` takes one more character. Earlier ones never need to.
        let mut retry: Option<(usize, &str)> = None;
        loop {
            let after = match self.0.get(at) {
                None if rest.is_empty() => return true,
                None => None,
                Some(Token::AnyText) => {
                    retry = Some((at + 1, rest));
                    Some(rest)
                }
                Some(Token::AnyCharacter) => rest.strip_prefix(|_| true),
                Some(Token::Literal(character)) => rest.strip_prefix(*character),
                Some(Token::UserName) => user.and_then(|user| rest.strip_prefix(user)),
            };
            (at, rest) = match after {
                Some(after) => (at + 1, after),
                None => {
                    retry = retry.and_then(|(at, rest)| Some((at, rest.strip_prefix(|_| true)?)));
                    let Some(position) = retry else { return false };
                    position
                }
            };
        }
    }
}
