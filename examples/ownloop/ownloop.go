// Package ownloop adds the SQL inbox to consumers that keep their own receive loop, on Watermill or
// sarama. See docs/sql/inbox.md.
package ownloop

// keyHeader holds the ID of the business event, which a producer repeats when it resends a message.
const keyHeader = "Idempotency-Key"
