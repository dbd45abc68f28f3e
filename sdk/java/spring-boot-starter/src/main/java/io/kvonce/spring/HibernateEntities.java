package io.kvonce.spring;

import java.util.Objects;
import org.hibernate.Session;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A transaction's Hibernate session. Only this class needs the optional JPA libraries. */
record HibernateEntities(Session session, TransactionStatus transaction) implements ServiceCalls.Entities {
    static ServiceCalls.@Nullable Entities of(TransactionManager manager, TransactionStatus transaction) {
        return manager instanceof JpaTransactionManager jpa
                && TransactionSynchronizationManager.getResource(Objects.requireNonNull(jpa.getEntityManagerFactory()))
                        instanceof EntityManagerHolder holder
                && holder.getEntityManager().getDelegate() instanceof Session session
                ? new HibernateEntities(session, transaction) : null;
    }

    @Override
    public int count() {
        return session.getStatistics().getEntityCount();
    }

    /** Spring translates the exceptions, as it does at a commit. */
    @Override
    public void flush() {
        if (!transaction.isRollbackOnly()) {
            transaction.flush();
        }
    }

    @Override
    public void clear() {
        session.clear();
    }
}
