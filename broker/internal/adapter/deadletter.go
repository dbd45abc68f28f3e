package adapter

import "github.com/kvonce/kvonce/client"

// LabeledConsumer returns the value for [client.DeadLetterCopy].Consumer, given the value of a dead
// letter's [ConsumerHeader]. A header cannot hold every name unchanged, so the function recognizes
// the header of the consumer that is being replayed.
func LabeledConsumer(header string, replay client.SourceConfig) string {
	if header == HeaderValue(replay.Consumer) {
		return replay.Consumer
	}
	return header
}
