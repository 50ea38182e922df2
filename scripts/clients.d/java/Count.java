import java.util.Arrays;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/**
 * Counts the words in the values of one topic, and prints the counts of those that another topic has a label for, as a
 * join of two tables. Arguments: servers, both topics, a folder for the state.
 */
class Count {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("application.id", "count");
        settings.put("state.dir", arguments[3]);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Counts are passed on every second, and another process takes over after 6 seconds.
        settings.put("commit.interval.ms", 1000);
        settings.put("session.timeout.ms", 6000);
        // What it has read of its own topics is deleted every second, not twice a minute.
        settings.put("repartition.purge.interval.ms", 1000);
        var builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[1])
            .flatMapValues(line -> Arrays.asList(line.split(" ")))
            .groupBy((key, word) -> word)
            .count()
            .join(builder.<String, String>table(arguments[2]), (count, label) -> label + "\t" + count)
            .toStream()
            .foreach((word, row) -> System.out.println(row));
        var streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
        new CountDownLatch(1).await();
    }
}
