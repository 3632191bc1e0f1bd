package millrace.golden;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import io.pravega.shared.NameUtils;
import io.pravega.shared.watermarks.SegmentWithRange;
import io.pravega.shared.watermarks.Watermark;
import java.util.LinkedHashMap;
import java.util.Map;

/** Watermarks, as the controller writes them to a mark stream. */
final class WatermarkVectors {
    static JsonElement make() {
        JsonArray watermarks = new JsonArray();
        watermarks.add(vector(0, 0, 1));
        watermarks.add(vector(1_700_000_000_000L, 1_700_000_003_000L, 3));
        // From 128 segments on, their count takes two bytes.
        watermarks.add(vector(Long.MIN_VALUE + 1, Long.MAX_VALUE, 128));
        JsonObject vectors = new JsonObject();
        vectors.add("watermarks", watermarks);
        return vectors;
    }

    private static JsonObject vector(long lower, long upper, int segments) {
        Map<SegmentWithRange, Long> cut = new LinkedHashMap<>();
        for (int i = 0; i < segments; i++) {
            long id = NameUtils.computeSegmentId(i, i % 3 << 28);
            cut.put(new SegmentWithRange(id, (double) i / segments, (i + 1.0) / segments), (long) i << (i % 40));
        }
        JsonObject vector = new JsonObject();
        vector.add("lower", Json.of(lower));
        vector.add("upper", Json.of(upper));
        vector.add("cut", Json.array(cut.entrySet(), entry -> {
            JsonObject segment = new JsonObject();
            segment.add("id", Json.of(entry.getKey().getSegmentId()));
            segment.addProperty("low", entry.getKey().getRangeLow());
            segment.addProperty("high", entry.getKey().getRangeHigh());
            segment.add("offset", Json.of(entry.getValue()));
            return segment;
        }));
        vector.addProperty("bytes", Json.hex(new Watermark(lower, upper, cut).toByteBuf()));
        return vector;
    }
}
