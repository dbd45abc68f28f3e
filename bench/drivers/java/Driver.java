import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;

/** The driver of {@code bench breadth} for Java. Package breadth describes its input and output. */
final class Driver {
    private static final double NANOS_PER_SECOND = 1e9;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private record Job(String call, String endpoint, String key, String valueFile, int count, int inFlight,
            double seconds, int maxCalls, double pauseSeconds) {}

    private record Report(int calls, double medianSeconds) {}

    private final Store store;
    private final Job job;
    private final byte[] key;
    private final byte[] value;
    private final List<byte[]> txnKeys = new ArrayList<>();
    private final AtomicInteger started = new AtomicInteger();

    private Driver(Store store, Job job) throws Exception {
        this.store = store;
        this.job = job;
        key = job.key().getBytes(UTF_8);
        value = Files.readAllBytes(Path.of(job.valueFile()));
        txnKeys.add(key);
        for (int i = 1; job.call().equals("txn") && i < job.count(); i++) {
            txnKeys.add((job.key() + i).getBytes(UTF_8));
        }
    }

    /** Exits explicitly, because the clients' threads would keep the process alive. */
    public static void main(String[] args) {
        try {
            serve(args[0].equals("kvonce") ? KvonceStore::new : EtcdStore::new);
            System.exit(0);
        } catch (Exception e) {
            e.printStackTrace();
            System.exit(1);
        }
    }

    private static void serve(Function<String, Store> open) throws Exception {
        Gson json = new Gson();
        Map<String, Store> stores = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Job job = json.fromJson(line, Job.class);
            Store store = stores.computeIfAbsent(job.endpoint(), open);
            System.out.println(json.toJson(new Driver(store, job).run()));
        }
    }

    private Report run() throws Exception {
        long deadline = System.nanoTime() + (long) (job.seconds() * NANOS_PER_SECOND);
        Callable<List<Long>> worker = () -> repeat(deadline);
        List<Long> latencies = new ArrayList<>();
        for (Future<List<Long>> each : THREADS.invokeAll(Collections.nCopies(job.inFlight(), worker))) {
            latencies.addAll(each.get());
        }
        Collections.sort(latencies);
        int calls = latencies.size();
        double median = (latencies.get((calls - 1) / 2) + latencies.get(calls / 2)) / 2.0;
        return new Report(calls, median / NANOS_PER_SECOND);
    }

    private List<Long> repeat(long deadline) throws Exception {
        List<Long> latencies = new ArrayList<>();
        while (System.nanoTime() - deadline < 0 && started.getAndIncrement() < job.maxCalls()) {
            if (job.pauseSeconds() > 0) {
                Thread.sleep(Math.round(1000 * job.pauseSeconds()));
            }
            latencies.add(job.call().equals("get-after-put") ? getAfterPut() : call());
        }
        return latencies;
    }

    /** Makes one call, checks its result, and returns its latency. */
    private long call() throws Exception {
        long start = System.nanoTime();
        switch (job.call()) {
            case "put" -> store.put(key, value);
            case "get" -> check(Arrays.equals(store.get(key), value));
            case "txn" -> store.putAll(txnKeys, value);
            case "list" -> check(store.listValues(key).size() == job.count());
            default -> throw new IllegalArgumentException("unknown call " + job.call());
        }
        return System.nanoTime() - start;
    }

    /** Puts a new value, and returns how long it then takes to read it. */
    private long getAfterPut() throws Exception {
        byte[] newValue = UUID.randomUUID().toString().getBytes(UTF_8);
        store.put(key, newValue);
        long start = System.nanoTime();
        check(Arrays.equals(store.get(key), newValue));
        return System.nanoTime() - start;
    }

    private void check(boolean correct) {
        if (!correct) {
            throw new IllegalStateException(job.call() + " returned a wrong result");
        }
    }
}
