package io.kvonce.spring;

import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanUtils;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.util.ReflectionUtils;

/** Recognizes the objects that cannot be or contain a JPA entity, from the types of their fields. */
final class PlainValues {
    private static final int MAX_NESTING = 5;
    private static final ClassValue<Boolean> PLAIN = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            return isPlain(ResolvableType.forClass(type), 0);
        }
    };

    private PlainValues() {
    }

    static boolean isPlain(@Nullable Object value) {
        return value == null || PLAIN.get(value.getClass());
    }

    private static boolean isPlain(ResolvableType declared, int nesting) {
        Class<?> type = declared.toClass();
        if (BeanUtils.isSimpleProperty(type)) {
            return true;
        }
        List<ResolvableType> parts = new ArrayList<>();
        if (Stream.of(Collection.class, Map.class, Optional.class).anyMatch(kind -> kind.isAssignableFrom(type))) {
            parts.addAll(declared.hasGenerics() ? List.of(declared.getGenerics()) : List.of(ResolvableType.NONE));
        } else if (type.getName().startsWith("java.") || Modifier.isAbstract(type.getModifiers()) || isMapped(type)) {
            return false;
        } else {
            ReflectionUtils.doWithFields(type, field -> parts.add(ResolvableType.forField(field)),
                    field -> !Modifier.isStatic(field.getModifiers()));
        }
        return nesting < MAX_NESTING && parts.stream().allMatch(part -> isPlain(part, nesting + 1));
    }

    private static boolean isMapped(Class<?> type) {
        return MergedAnnotations.from(type, MergedAnnotations.SearchStrategy.SUPERCLASS).stream()
                .anyMatch(annotation -> annotation.getType().getName().startsWith("jakarta.persistence."));
    }
}
