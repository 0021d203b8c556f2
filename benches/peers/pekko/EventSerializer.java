package peer;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Arrays;
import org.apache.pekko.serialization.SerializerWithStringManifest;

/** Stores an event as JSON, padded with spaces to the length that every contestant stores. */
public final class EventSerializer extends SerializerWithStringManifest {
  private static final int EVENT_BYTES = 100;
  private static final ObjectMapper JSON = new ObjectMapper();

  @Override
  public int identifier() {
    return 7001;
  }

  @Override
  public String manifest(Object event) {
    return event instanceof Account.Opened ? "opened" : "changed";
  }

  @Override
  public byte[] toBinary(Object event) {
    try {
      byte[] json = JSON.writeValueAsBytes(event);
      byte[] padded = Arrays.copyOf(json, Math.max(json.length, EVENT_BYTES));
      Arrays.fill(padded, json.length, padded.length, (byte) ' ');
      return padded;
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  @Override
  public Object fromBinary(byte[] bytes, String manifest) {
    Class<?> type = manifest.equals("opened") ? Account.Opened.class : Account.Changed.class;
    try {
      return JSON.readValue(bytes, type);
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }
}
