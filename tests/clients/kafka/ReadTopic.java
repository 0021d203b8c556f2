// Prints every record of a topic as a line of JSON, with the partition that Java's producer picks for its key.
// Arguments: the broker, the topic.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class ReadTopic {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        String topic = arguments[1];
        var json = new ObjectMapper();
        var chosen = new HashMap<String, Integer>();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
                var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            var partitions = consumer.partitionsFor(topic).stream()
                    .map(info -> new TopicPartition(topic, info.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    if (!chosen.containsKey(record.key())) {
                        var twin = new ProducerRecord<>("twin", record.key(), "");
                        chosen.put(record.key(), producer.send(twin).get().partition());
                    }
                    var headers = new HashMap<String, String>();
                    record.headers().forEach(header -> headers.put(header.key(), new String(header.value())));
                    System.out.println(json.writeValueAsString(Map.of(
                            "key", record.key(), "headers", headers, "body", record.value(),
                            "partition", record.partition(), "java_partition", chosen.get(record.key()))));
                }
            }
        }
    }
}
