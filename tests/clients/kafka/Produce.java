// Writes to Kafka and manages its topics for a test. The argument is the broker.
// Each input line is a request in JSON, and gets one line of JSON as its answer.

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
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Produce {
    static final Map<String, KafkaProducer<String, String>> transactions = new HashMap<>();
    static Map<String, Object> connection;

    static KafkaProducer<String, String> producer(String setting, String value) {
        var config = new HashMap<>(connection);
        config.put(setting, value);
        config.put("linger.ms", 1000);
        config.put("batch.size", 200_000);
        // A new partition may refuse the first batch and accept the second, which would change their order.
        config.put("max.in.flight.requests.per.connection", 1);
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    static KafkaProducer<String, String> begin(String transaction) {
        var producer = producer("transactional.id", transaction);
        producer.initTransactions();
        producer.beginTransaction();
        return producer;
    }

    static void send(KafkaProducer<String, String> producer, String topic, JsonNode messages) throws Exception {
        var acknowledgements = new ArrayList<Future<?>>();
        for (var message : messages) {
            var partition = (Integer) message.path("partition").numberValue();
            var record = new ProducerRecord<>(topic, partition, message.get("key").asText(), message.get("body").textValue());
            for (var header : message.path("headers").properties()) {
                var value = header.getValue().textValue();
                record.headers().add(header.getKey(), value == null ? null : value.getBytes(StandardCharsets.UTF_8));
            }
            acknowledgements.add(producer.send(record));
        }
        producer.flush();
        for (var acknowledgement : acknowledgements) {
            acknowledgement.get();
        }
    }

    static List<Long> storedOffsets(TopicPartition partition) {
        var offsets = new ArrayList<Long>();
        try (var consumer = new KafkaConsumer<>(connection, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> offsets.add(record.offset()));
            }
        }
        return offsets;
    }

    static Object answer(Admin admin, JsonNode request) throws Exception {
        String action = request.get("action").asText();
        String topic = request.get("topic").asText();
        String transaction = request.path("transaction").textValue();
        int partitions = request.path("partitions").asInt(1);
        var firstPartition = new TopicPartition(topic, 0);
        switch (action) {
            case "create" -> {
                var config = new HashMap<String, String>();
                request.path("config").properties().forEach(it -> config.put(it.getKey(), it.getValue().asText()));
                var replicas = new HashMap<Integer, List<Integer>>();
                request.path("brokers").forEach(it -> replicas.put(replicas.size(), List.of(it.asInt())));
                var created = replicas.isEmpty() ? new NewTopic(topic, partitions, (short) 1) : new NewTopic(topic, replicas);
                admin.createTopics(List.of(created.configs(config))).all().get();
                awaitExists(admin, topic, true);
            }
            case "delete" -> {
                admin.deleteTopics(List.of(topic)).all().get();
                awaitExists(admin, topic, false);
            }
            case "deny" -> {
                var entry = new AccessControlEntry("User:*", "*", AclOperation.ALL, AclPermissionType.DENY);
                var pattern = new ResourcePattern(ResourceType.TOPIC, topic, PatternType.LITERAL);
                admin.createAcls(List.of(new AclBinding(pattern, entry))).all().get();
            }
            case "quota" -> {
                var client = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, "phalanx"));
                var limit = new ClientQuotaAlteration.Op("consumer_byte_rate", request.get("bytes").asDouble());
                admin.alterClientQuotas(List.of(new ClientQuotaAlteration(client, List.of(limit)))).all().get();
            }
            case "grow" -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(partitions))).all().get();
            case "truncate" -> {
                var records = RecordsToDelete.beforeOffset(request.get("before").asLong());
                admin.deleteRecords(Map.of(firstPartition, records)).all().get();
            }
            case "send" -> {
                if (transaction != null) {
                    send(transactions.computeIfAbsent(transaction, Produce::begin), topic, request.get("messages"));
                } else {
                    try (var producer = producer("compression.type", request.path("codec").asText("none"))) {
                        send(producer, topic, request.get("messages"));
                    }
                }
            }
            // The producer stays, so that its next transaction has the same producer id.
            case "commit" -> {
                transactions.get(transaction).commitTransaction();
                transactions.get(transaction).beginTransaction();
            }
            case "abort" -> {
                transactions.get(transaction).abortTransaction();
                transactions.get(transaction).beginTransaction();
            }
            case "send_hex" -> sendHex(topic, request.get("messages"));
            case "exists" -> {
                return exists(admin, topic);
            }
            case "offsets" -> {
                return storedOffsets(firstPartition);
            }
            default -> throw new IllegalArgumentException(action);
        }
        return null;
    }

    // Keys, bodies and the values of headers are hexadecimal, or null.
    static void sendHex(String topic, JsonNode messages) throws Exception {
        java.util.function.Function<JsonNode, byte[]> bytes = it -> it.isTextual() ? java.util.HexFormat.of().parseHex(it.asText()) : null;
        var raw = new org.apache.kafka.common.serialization.ByteArraySerializer();
        try (var producer = new KafkaProducer<>(connection, raw, raw)) {
            for (var message : messages) {
                var record = new ProducerRecord<>(topic, bytes.apply(message.path("key")), bytes.apply(message.path("body")));
                message.path("headers").properties().forEach(it -> record.headers().add(it.getKey(), bytes.apply(it.getValue())));
                producer.send(record).get();
            }
        }
    }

    static boolean exists(Admin admin, String topic) throws Exception {
        return admin.listTopics().names().get().contains(topic);
    }

    // The controller answers before the broker knows of the change.
    static void awaitExists(Admin admin, String topic, boolean wanted) throws Exception {
        for (int attempt = 0; exists(admin, topic) != wanted; attempt++) {
            if (attempt == 1200) {
                throw new IllegalStateException("the broker has not seen the change to " + topic);
            }
            Thread.sleep(50);
        }
    }

    public static void main(String[] arguments) throws Exception {
        connection = Map.of("bootstrap.servers", arguments[0]);
        var json = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try (var admin = Admin.create(connection)) {
            for (String line; (line = input.readLine()) != null; ) {
                System.out.println(json.writeValueAsString(answer(admin, json.readTree(line))));
            }
        }
    }
}
