package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Locale;
import java.util.Scanner;

/** Makes one attempt for each line of its input, which is the handler's statement. */
final class SilenceWorker {
    public static void main(String[] args) {
        Dialect dialect = args[0].equals("postgresql") ? Dialect.POSTGRES : Dialect.MYSQL;
        SqlInbox inbox = SqlInbox.of(dialect, args[0]).withTablePrefix(args[0]);
        Scanner input = new Scanner(System.in, UTF_8);
        while (input.hasNextLine()) {
            String line = input.nextLine();
            String status;
            boolean attempting = false; // On a busy machine, the setup can time out with any error.
            try (Connection connection = DriverManager.getConnection(args[1])) {
                attempting = !line.equals("create");
                status = attempting ? attempt(inbox, connection, line) : create(inbox, connection);
            } catch (SQLException | KvonceException e) {
                status = dialect.isTransient(e) || !attempting ? "waiting" : e.toString();
            }
            System.out.println(status);
        }
    }

    private static String create(SqlInbox inbox, Connection connection) throws SQLException {
        for (String statement : inbox.schema().split(";\n")) {
            connection.createStatement().execute(statement);
        }
        return "applied";
    }

    private static String attempt(SqlInbox inbox, Connection connection, String line) throws SQLException {
        connection.setAutoCommit(false);
        Message message = Message.of(line.substring(line.length() - 8));
        var receipt = inbox.once(connection, message, tx -> tx.createStatement().execute(line));
        connection.commit();
        return receipt.status().name().toLowerCase(Locale.ROOT);
    }
}
