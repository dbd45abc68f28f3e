package io.kvonce;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.stream.IntStream;
import org.postgresql.ds.PGSimpleDataSource;

/** Runs the commands that follow a port in its arguments, and prints each result or error. */
final class GrowthProgram {
    private static final SqlInbox INBOX = SqlInbox.of(Dialect.POSTGRES, "payments");
    private static final PGSimpleDataSource SOURCE = new PGSimpleDataSource();

    public static void main(String[] args) throws SQLException {
        SOURCE.setUrl("jdbc:postgresql://127.0.0.1:" + args[0] + "/postgres?user=postgres&sslmode=disable");
        for (int i = 1; i < args.length; i++) {
            try {
                System.out.println(run(args[i]));
            } catch (KvonceException e) {
                System.out.println(e.getMessage());
            }
        }
    }

    private static Object run(String command) throws SQLException {
        switch (command) {
            case "create" -> INBOX.createSchema(SOURCE);
            case "check" -> INBOX.check(SOURCE);
            case "deliver" -> deliver();
            case "import" -> {
                return INBOX.importKeys(SOURCE, IntStream.range(0, 50).mapToObj(i -> "java-" + i).toList()).imported();
            }
            default -> {
                return INBOX.cleanup(SOURCE);
            }
        }
        return "ok";
    }

    private static void deliver() throws SQLException {
        try (Connection connection = SOURCE.getConnection()) {
            connection.setAutoCommit(false);
            for (int i = 0; i < 200; i++) {
                String insert = "INSERT INTO ledger VALUES (" + i + ")";
                Message message = Message.of("key-" + i).withEntity("entity-" + i % 10, i + 1);
                INBOX.once(connection, message, tx -> tx.createStatement().execute(insert));
                connection.commit();
            }
        }
    }
}
