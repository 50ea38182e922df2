import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints the records of a topic as a member of a group, until Ctrl-C. */
class Consume {
    public static void main(String[] args) {
        var settings = new HashMap<String, Object>();
        settings.put("bootstrap.servers", args[0]);
        settings.put("group.id", args[2]);
        settings.put("auto.offset.reset", "earliest");
        // If this program dies, the others of its group take over after 6 seconds.
        settings.put("session.timeout.ms", 6000);
        settings.put("heartbeat.interval.ms", 1000);
        var text = new StringDeserializer();
        var main = Thread.currentThread();
        try (var consumer = new KafkaConsumer<>(settings, text, text)) {
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                consumer.wakeup();
                try {
                    main.join();
                } catch (InterruptedException e) {
                    // The program ends anyway.
                }
            }));
            consumer.subscribe(List.of(args[1]));
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.printf("%d\t%d\t%s\t%s%n", record.partition(), record.offset(),
                        Objects.toString(record.key(), ""), Objects.toString(record.value(), ""));
                }
            }
        } catch (WakeupException e) {
            // Ctrl-C
        }
    }
}
