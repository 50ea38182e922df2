import java.util.*;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.*;

/**
 * Runs the statements of the input in a Flink of its own. Each ends with a semicolon at the end of a line. Queries keep running,
 * and print a line for each change of their result: the query's number, the kind of change, and the columns.
 */
class Sql {
    static final Pattern SET = Pattern.compile("SET '(.*)' = '(.*)'");

    public static void main(String[] args) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var settings = new Configuration();
        settings.setString("parallelism.default", "2");
        for (var name : List.of("rest.address", "rest.bind-address", "jobmanager.bind-host", "taskmanager.host", "taskmanager.bind-host")) {
            settings.setString(name, "127.0.0.1");
        }
        var flink = TableEnvironment.create(settings);
        var input = new Scanner(System.in).useDelimiter(";\n");
        var queries = 0;
        while (input.hasNext()) {
            var statement = input.next().replaceAll("(?m)^\\s*--.*", "").strip();
            var set = SET.matcher(statement);
            if (set.matches()) {
                flink.getConfig().set(set.group(1), set.group(2));
            } else if (statement.startsWith("SELECT")) {
                follow(++queries, flink.executeSql(statement));
            } else if (!statement.isEmpty()) {
                flink.executeSql(statement);
            }
        }
    }

    static void follow(int query, TableResult result) {
        new Thread(() -> result.collect().forEachRemaining(row -> {
            var line = new StringJoiner("\t").add(String.valueOf(query)).add(row.getKind().shortString());
            for (var column = 0; column < row.getArity(); column++) {
                line.add(String.valueOf(row.getField(column)));
            }
            System.out.println(line);
        })).start();
    }
}
