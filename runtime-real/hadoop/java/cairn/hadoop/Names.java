package cairn.hadoop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CharsetDecoder;
import org.apache.hadoop.fs.InvalidPathException;

/**
 * Converts between strings and the bytes of names. A mount can create names that are not UTF-8. As in Python, each
 * invalid byte becomes a lone surrogate from U+DC80 to U+DCFF, so that a listed path can be opened.
 */
final class Names {
  private static final int ESCAPE = 0xDC00;
  private static final char REPLACEMENT = 0xFFFD;

  private Names() {}

  /** Returns null for null. */
  static byte[] encode(String text) {
    if (text == null) {
      return null;
    }
    for (int i = 0; i < text.length(); i++) {
      if (text.charAt(i) == 0 || Character.isSurrogate(text.charAt(i))) {
        return encodeByCodePoint(text);
      }
    }
    return text.getBytes(UTF_8);
  }

  private static byte[] encodeByCodePoint(String text) {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    for (int point : text.codePoints().toArray()) {
      if (point >= ESCAPE + 0x80 && point <= ESCAPE + 0xFF) {
        bytes.write(point - ESCAPE);
      } else if (point == 0 || Character.getType(point) == Character.SURROGATE) {
        throw new InvalidPathException(text, "it has a NUL or an unpaired surrogate");
      } else {
        byte[] encoded = new String(Character.toChars(point)).getBytes(UTF_8);
        bytes.write(encoded, 0, encoded.length);
      }
    }
    return bytes.toByteArray();
  }

  /** Ends each string with a NUL. */
  static byte[] encodeAll(Iterable<String> texts) {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    for (String text : texts) {
      byte[] encoded = encode(text);
      bytes.write(encoded, 0, encoded.length);
      bytes.write(0);
    }
    return bytes.toByteArray();
  }

  static String decode(byte[] bytes) {
    String text = new String(bytes, UTF_8);
    if (text.indexOf(REPLACEMENT) < 0) {
      return text;
    }
    CharsetDecoder decoder = UTF_8.newDecoder();
    ByteBuffer input = ByteBuffer.wrap(bytes);
    CharBuffer output = CharBuffer.allocate(bytes.length);
    while (decoder.decode(input, output, true).isError()) {
      output.put((char) (ESCAPE + (input.get() & 0xFF)));
    }
    return new String(output.array(), 0, output.position());
  }
}
