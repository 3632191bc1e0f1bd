package io.millrace.spark;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.examples.LargeOrders;
import io.millrace.kit.TestStream;
import java.util.List;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

class GuideTest extends SparkTestBase {
  @Test
  @DisplayName("guide: the example copies large orders, and a second run copies only the new ones")
  void largeOrders() throws Exception {
    TestStream orders = server.createStream("shop/orders", "{}");
    TestStream large = server.createStream("shop/large-orders", "{}");
    String small = "{\"customer\":\"ada\",\"total\":30}";
    String first = "{\"customer\":\"ada\",\"total\":120}";
    String second = "{\"customer\":\"ada\",\"total\":250}";
    spark();
    for (String order : List.of(first, second)) {
      orders.write(List.of(small, order), event -> "ada");
      LargeOrders.main(new String[] {server.uri(), directory.toString()});
    }
    assertEquals(List.of(first, second), large.read());
  }
}
