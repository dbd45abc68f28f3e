package bank;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** It has no version, so only the isolation level prevents a lost update. */
@Entity
class Account {
    @Id
    String name;
    long balance;
}
