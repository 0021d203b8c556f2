// The ledger test's Kafka: it runs the brokers, writes to them, operates them and reads them back.
// The brokers run in this process, because a new JVM for each start would take most of the test's time.
// The argument is the address for this program's clients. Each input line is a request in JSON, and gets one line of
// JSON as its answer. Bytes are strings in Latin-1.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;

public class Ledger {
    static final String CLIENT_ID = "ledger";
    static final Map<String, KafkaRaftServer> brokers = new HashMap<>();
    static final Map<String, KafkaProducer<byte[], byte[]>> producers = new HashMap<>();
    static Map<String, Object> connection;
    static Admin admin;
    static KafkaConsumer<byte[], byte[]> consumer;

    static byte[] bytes(JsonNode text) {
        return text.isNull() ? null : text.asText().getBytes(StandardCharsets.ISO_8859_1);
    }

    static void start(String file, String clusterId) throws Exception {
        var format = new String[] {"format", "--ignore-formatted", "-t", clusterId, "-c", file};
        if (StorageTool.execute(format, System.err) != 0) {
            throw new IllegalStateException("failed to format the storage of " + file);
        }
        var broker = new KafkaRaftServer(KafkaConfig.fromProps(Utils.loadProps(file), false), Time.SYSTEM);
        broker.startup();
        brokers.put(file, broker);
    }

    static KafkaProducer<byte[], byte[]> producer(String setting, String value) {
        return producers.computeIfAbsent(value, unused -> {
            var config = new HashMap<>(connection);
            config.put(setting, value);
            config.put("linger.ms", 1000);
            // A new partition may refuse the first batch and accept the second, which would change their order.
            config.put("max.in.flight.requests.per.connection", 1);
            var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
            if (setting.equals("transactional.id")) {
                producer.initTransactions();
            }
            return producer;
        });
    }

    // Returns the offsets of all records. The transactions `commit` and `abort` end in that way after the last batch.
    static List<Long> send(String topic, JsonNode batches) throws Exception {
        var offsets = new ArrayList<Long>();
        var open = new ArrayList<String>();
        for (var batch : batches) {
            String mode = batch.get("mode").asText();
            boolean isTransaction = mode.equals("commit") || mode.equals("abort");
            var producer = producer(isTransaction ? "transactional.id" : "compression.type", mode);
            if (isTransaction && !open.contains(mode)) {
                producer.beginTransaction();
                open.add(mode);
            }
            var acknowledgements = new ArrayList<Future<RecordMetadata>>();
            for (var it : batch.get("records")) {
                var record = new ProducerRecord<>(topic, it.get("partition").asInt(), bytes(it.get("key")), bytes(it.get("value")));
                it.get("headers").forEach(header -> record.headers().add(header.get(0).asText(), bytes(header.get(1))));
                acknowledgements.add(producer.send(record));
            }
            producer.flush();
            for (var acknowledgement : acknowledgements) {
                offsets.add(acknowledgement.get().offset());
            }
        }
        for (var mode : open) {
            if (mode.equals("commit")) {
                producers.get(mode).commitTransaction();
            } else {
                producers.get(mode).abortTransaction();
            }
        }
        return offsets;
    }

    static long highWatermark(TopicPartition partition) throws Exception {
        for (int attempt = 0; ; attempt++) {
            try {
                return admin.listOffsets(Map.of(partition, OffsetSpec.latest())).partitionResult(partition).get().offset();
            } catch (ExecutionException error) {
                // The controller confirms a new topic before the broker knows of it.
                if (attempt == 1200 || !(error.getCause() instanceof UnknownTopicOrPartitionException)) {
                    throw error;
                }
                Thread.sleep(50);
            }
        }
    }

    // The bounds of a partition, and its committed records from an offset on.
    static Map<String, Object> read(TopicPartition partition, long from, boolean withValues) throws Exception {
        long end = highWatermark(partition);
        consumer.assign(List.of(partition));
        long first = consumer.beginningOffsets(List.of(partition)).get(partition);
        consumer.seek(partition, Math.max(first, from));
        var offsets = new ArrayList<Long>();
        var values = new ArrayList<String>();
        long deadline = System.nanoTime() + Duration.ofSeconds(60).toNanos();
        while (consumer.position(partition) < end) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("the consumer does not reach the end of " + partition);
            }
            for (var record : consumer.poll(Duration.ofMillis(10))) {
                offsets.add(record.offset());
                if (withValues) {
                    values.add(new String(record.value(), StandardCharsets.UTF_8));
                }
            }
        }
        return Map.of("first", first, "end", end, "offsets", offsets, "values", values);
    }

    // Limits the bytes a second of a client, or of all others if `client` is null. A null rate lifts the limit.
    static ClientQuotaAlteration quota(String client, Double rate) {
        var entity = new HashMap<String, String>();
        entity.put(ClientQuotaEntity.CLIENT_ID, client);
        var limits = List.of(
                new ClientQuotaAlteration.Op("producer_byte_rate", rate), new ClientQuotaAlteration.Op("consumer_byte_rate", rate));
        return new ClientQuotaAlteration(new ClientQuotaEntity(entity), limits);
    }

    static Object answer(JsonNode request) throws Exception {
        String action = request.get("action").asText();
        String topic = request.path("topic").asText();
        var partition = new TopicPartition(topic, request.path("partition").asInt());
        switch (action) {
            case "start" -> start(request.get("file").asText(), request.get("cluster").asText());
            case "stop" -> {
                var broker = brokers.remove(request.get("file").asText());
                broker.shutdown();
                broker.awaitShutdown();
            }
            case "create" -> {
                var config = new HashMap<String, String>();
                request.path("config").properties().forEach(it -> config.put(it.getKey(), it.getValue().asText()));
                var created = new NewTopic(topic, request.get("partitions").asInt(), (short) 1).configs(config);
                admin.createTopics(List.of(created)).all().get();
            }
            case "send" -> {
                return send(topic, request.get("batches"));
            }
            case "read" -> {
                return read(partition, request.get("from").asLong(), request.path("values").asBoolean());
            }
            case "truncate" -> {
                var records = RecordsToDelete.beforeOffset(request.get("before").asLong());
                admin.deleteRecords(Map.of(partition, records)).all().get();
            }
            case "quota" -> {
                Double rate = request.get("rate").isNull() ? null : request.get("rate").asDouble();
                admin.alterClientQuotas(List.of(quota(CLIENT_ID, 1e12), quota(null, rate))).all().get();
            }
            case "topics" -> {
                try (var other = Admin.create(Map.<String, Object>of("bootstrap.servers", request.get("server").asText()))) {
                    return other.listTopics().names().get();
                }
            }
            default -> throw new IllegalArgumentException(action);
        }
        return null;
    }

    static void serve() throws Exception {
        var config = new HashMap<>(connection);
        config.put("isolation.level", "read_committed");
        config.put("fetch.max.wait.ms", 5);
        consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        admin = Admin.create(connection);
        var json = new ObjectMapper();
        var answers = System.out;
        System.setOut(System.err);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            answers.println(json.writeValueAsString(answer(json.readTree(line))));
        }
    }

    public static void main(String[] arguments) {
        connection = Map.of(
                "bootstrap.servers", arguments[0], "client.id", CLIENT_ID, "retry.backoff.ms", 20, "reconnect.backoff.max.ms", 200);
        try {
            serve();
        } catch (Throwable error) {
            error.printStackTrace();
        }
        // The brokers' threads would keep the process alive.
        Runtime.getRuntime().halt(1);
    }
}
