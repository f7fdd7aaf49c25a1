package cairn.hadoop;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/** Reads a result of the native library. The format is defined in encoding.rs. */
final class Decoder {
  private final ByteBuffer input;
  private final List<String> symbols = new ArrayList<>();

  Decoder(byte[] result) {
    input = ByteBuffer.wrap(result);
  }

  boolean hasMore() {
    return input.hasRemaining();
  }

  byte readByte() {
    return input.get();
  }

  short readShort() {
    return input.getShort();
  }

  int readInt() {
    return input.getInt();
  }

  long readLong() {
    return input.getLong();
  }

  byte[] readBytes() {
    byte[] bytes = new byte[input.getInt()];
    input.get(bytes);
    return bytes;
  }

  String readString() {
    return Names.decode(readBytes());
  }

  String readSymbol() {
    int number = input.getInt();
    if (number == symbols.size()) {
      symbols.add(readString());
    }
    return symbols.get(number);
  }
}
