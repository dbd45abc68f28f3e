package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Message;
import java.lang.reflect.Modifier;
import java.lang.reflect.Parameter;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.UUID;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.expression.EvaluationContext;
import org.springframework.expression.Expression;
import org.springframework.expression.ParseException;
import org.springframework.expression.PropertyAccessor;
import org.springframework.expression.spel.SpelNode;
import org.springframework.expression.spel.ast.BeanReference;
import org.springframework.expression.spel.ast.CompoundExpression;
import org.springframework.expression.spel.ast.PropertyOrFieldReference;
import org.springframework.expression.spel.ast.VariableReference;
import org.springframework.expression.spel.standard.SpelExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.expression.spel.support.ReflectivePropertyAccessor;
import org.springframework.expression.spel.support.StandardEvaluationContext;
import org.springframework.util.ClassUtils;

/** Computes a message's identity from the arguments of its method. */
final class Expressions {
    private static final String HEADERS = "headers";

    private final OnceMethod method;
    private final BeanFactory beans;
    private final Map<String, Integer> parameters = new TreeMap<>();
    // These are shared between evaluations, because they cache their lookups.
    private final List<PropertyAccessor> accessors = List.of(new ReflectivePropertyAccessor());
    private final Expression key;
    private final @Nullable Expression fingerprint;
    private final @Nullable Expression entity;
    private final @Nullable Expression sequence;
    private final @Nullable Expression correlationId;

    Expressions(OnceMethod method, BeanFactory beans) {
        this.method = method;
        this.beans = beans;
        Parameter[] declared = method.method().getParameters();
        for (int i = 0; i < declared.length; i++) {
            parameters.put("p" + i, i);
            parameters.put(declared[i].getName(), i);
        }
        Once once = method.once();
        method.require(once.key().contains("#"), "its key does not depend on the message",
                "use an expression such as #payment.id");
        key = Objects.requireNonNull(parse(once.key()));
        fingerprint = parse(once.fingerprint());
        entity = parse(once.entity());
        sequence = parse(once.sequence());
        correlationId = parse(once.correlationId());
    }

    private @Nullable Expression parse(String source) {
        if (source.isEmpty()) {
            return null;
        }
        try {
            SpelExpression expression = new SpelExpressionParser().parseRaw(source);
            check(expression.getAST(), null);
            return expression;
        } catch (ParseException e) {
            throw method.refusal(e.getMessage(), "correct the expression");
        }
    }

    /** Finds typing mistakes, which would otherwise dead-letter every message. */
    private void check(SpelNode node, @Nullable SpelNode next) {
        if (node instanceof VariableReference) {
            String name = node.toStringAST().substring(1);
            Integer index = parameters.get(name);
            method.require(index != null || name.equals(HEADERS) || name.equals("this"), "#" + name + " is unknown",
                    "use #headers or one of " + parameters.keySet() + ", and compile with -parameters");
            if (index != null && next instanceof PropertyOrFieldReference property) {
                checkProperty(method.method().getParameterTypes()[index], property.getName());
            }
        }
        if (node instanceof BeanReference) {
            String name = node.toStringAST().replaceAll("^@|'", "");
            method.require(beans.containsBean(name), "there is no bean named " + name, "correct the expression");
        }
        for (int i = 0; i < node.getChildCount(); i++) {
            boolean chained = node instanceof CompoundExpression && i + 1 < node.getChildCount();
            check(node.getChild(i), chained ? node.getChild(i + 1) : null);
        }
    }

    private void checkProperty(Class<?> type, String name) {
        boolean open = type == Object.class || Modifier.isAbstract(type.getModifiers()) && type != Map.class;
        method.require(open || BeanUtils.getPropertyDescriptor(type, name) != null || ClassUtils.hasMethod(type, name)
                || Stream.of(type.getFields()).anyMatch(field -> field.getName().equals(name)),
                type.getSimpleName() + " has no property " + name, "correct the expression; a map needs ['name']");
    }

    /** Returns the message, and notes its key and correlation ID in the delivery. */
    Message evaluate(@Nullable Object[] arguments, Delivery delivery) {
        StandardEvaluationContext context = new StandardEvaluationContext() {
            @Override
            public @Nullable Object lookupVariable(String name) {
                Integer index = parameters.get(name);
                return index == null ? delivery.headers : arguments[index];
            }
        };
        context.setPropertyAccessors(accessors);
        context.setBeanResolver(new BeanFactoryResolver(beans));
        try {
            if (correlationId != null) {
                delivery.correlationId = correlationId.getValue(context, String.class);
            }
        } catch (RuntimeException e) {
            delivery.correlationId = null; // It only labels the log.
        }
        try {
            Object id = key.getValue(context);
            Message message = id instanceof byte[] bytes ? Message.of(bytes) : Message.of(text(key, id));
            delivery.key = message.key();
            return describe(message.withBody(delivery.body), context)
                    .withCorrelationId(delivery.correlationId == null ? "" : Letter.line(delivery.correlationId));
        } catch (RuntimeException e) {
            Failure failure = method.classify(e); // A bean may be waiting for its own dependency.
            throw failure.kind == Failure.Kind.WAIT ? failure : Failure.invalid("cannot identify the message", e);
        }
    }

    private Message describe(Message message, EvaluationContext context) {
        if (fingerprint != null) {
            Object data = fingerprint.getValue(context);
            message = data instanceof byte[] bytes
                    ? message.withFingerprint(bytes) : message.withFingerprint(text(fingerprint, data));
        }
        if (entity != null && sequence != null) {
            message = message.withEntity(text(entity, entity.getValue(context)),
                    Long.parseLong(text(sequence, sequence.getValue(context))));
        }
        return message;
    }

    /** Refuses other objects, because their text can differ between copies or releases. */
    private static String text(Expression source, @Nullable Object value) {
        if (value instanceof CharSequence text && text.chars().anyMatch(c -> c == 0xFFFD)) {
            throw new IllegalArgumentException(source.getExpressionString()
                    + " contains U+FFFD, so decoding may have made different values equal; use its bytes");
        }
        if (value instanceof CharSequence || value instanceof Number || value instanceof UUID) {
            return value.toString();
        }
        if (value instanceof Enum<?> constant) {
            return constant.name();
        }
        if (value instanceof byte[] bytes) {
            return decode(bytes);
        }
        throw new IllegalArgumentException(source.getExpressionString() + " must be a string, number or UUID, but is "
                + (value == null ? "null" : value.getClass().getName()));
    }

    /** Returns binary data in hexadecimal, because replacement characters would merge different keys. */
    static String decode(byte[] bytes) {
        String text = new String(bytes, UTF_8);
        return Arrays.equals(text.getBytes(UTF_8), bytes) ? text : "0x" + HexFormat.of().formatHex(bytes);
    }
}
