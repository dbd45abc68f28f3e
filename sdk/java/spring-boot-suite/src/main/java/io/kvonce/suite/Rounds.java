package io.kvonce.suite;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.function.ToDoubleFunction;
import org.springframework.util.function.ThrowingSupplier;

/** Lets several variants take turns, so that a change in the machine's load affects them all. */
final class Rounds {
    private final List<Variant> variants;
    /** The messages per second of each variant, in each cycle. */
    private final List<Map<Variant, Double>> cycles = new ArrayList<>();

    /** Each call of {@code round} returns a rate. */
    record Variant(String name, ThrowingSupplier<Double> round) { }

    private Rounds(List<Variant> variants) {
        this.variants = variants;
    }

    /** The first variant is the baseline. */
    static Rounds run(int seconds, List<Variant> variants) {
        Rounds rounds = new Rounds(variants);
        long start = System.nanoTime();
        while (System.nanoTime() - start < TimeUnit.SECONDS.toNanos(seconds)) {
            rounds.runCycle();
        }
        return rounds;
    }

    private void runCycle() {
        List<Variant> order = new ArrayList<>(variants);
        Collections.shuffle(order);
        Map<Variant, Double> rates = new HashMap<>();
        order.forEach(variant -> rates.put(variant, variant.round().get()));
        cycles.add(rates);
    }

    void report(String title) {
        System.out.printf("%s, %d cycles:%n", title, cycles.size());
        for (Variant variant : variants) {
            ToDoubleFunction<Map<Variant, Double>> ratio = cycle -> cycle.get(variant) / cycle.get(variants.get(0));
            System.out.printf("  %-26s %8.0f/s, ratio %.2f (quartiles %.2f to %.2f)%n", variant.name(),
                    quartile(cycle -> cycle.get(variant), 2), quartile(ratio, 2), quartile(ratio, 1),
                    quartile(ratio, 3));
        }
    }

    private double quartile(ToDoubleFunction<Map<Variant, Double>> value, int number) {
        return cycles.stream().mapToDouble(value).sorted().toArray()[(cycles.size() - 1) * number / 4];
    }
}
