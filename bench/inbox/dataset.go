package inbox

import (
	"fmt"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

const (
	// history is the time span in which the loaded messages finished. It equals the default
	// retention.
	history = 14 * 24 * time.Hour
	// idleRetention is long enough that no record expires while no load is running.
	idleRetention = 2 * history
)

// dataset describes a set of messages that are numbered from 0 to records-1 and finished at regular
// intervals.
type dataset struct {
	records int64
	// interval is the time between two messages in milliseconds. It is at least 1, so that ordering
	// by number is also ordering by time and key, as a backup requires.
	interval uint64
}

func newDataset(records int64) dataset {
	return dataset{records: records, interval: uint64(max(1, history.Milliseconds()/records))}
}

// since returns the cluster time at which a message finished.
func (d dataset) since(m message) uint64 { return uint64(m+1) * d.interval }

// end returns the cluster time of the backup, which is later than every record.
func (d dataset) end() uint64 { return d.since(message(d.records)) }

// appendRecord appends to b the record that Process would store for m if all messages were
// processed in order.
func (d dataset) appendRecord(b []byte, consumer string, m message) []byte {
	balance := amount * (int64(m)/accounts + 1)
	response := fsm.Response{Revision: uint64(m) + 1, Succeeded: true, Ops: []fsm.OpResult{{Number: balance}}}
	r := inbox.Record{
		Key:   inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: consumer}, Message: m.key()},
		State: inbox.Completed, Succeeded: true, Fingerprint: string(m.fingerprint()),
		Created: d.since(m), Since: d.since(m), Result: m.result(), Response: response.Encode(),
	}
	return r.Append(b)
}

// emptyState returns a state at cluster time 0 in which the consumers are declared. The inbox is
// half full with the dataset, because the quota determines the size of its generations.
func (d dataset) emptyState() (*fsm.State, error) {
	settings := fsm.DefaultSettings()
	settings[fsm.InboxRecords] = min(max(2*uint64(d.records), 20_000_000), fsm.InboxRecords.MaxAt(1))
	settings[fsm.InboxBytes] = fsm.InboxBytes.MaxAt(1)
	genesis := fsm.Genesis{ClusterName: "kvonce", ClusterID: fsm.ID{1}, Settings: settings}
	declarations := fsm.Entry{NewLevel: fsm.FeatureLevel}
	for i := range consumers {
		call := inbox.Call{Kind: inbox.SetConsumer, Declared: true}
		call.Name, call.Periods.Retention = consumerName(i), uint64(idleRetention.Milliseconds())
		command := fsm.Command{Kind: fsm.Kind(call.Kind), Inbox: &call}
		declarations.Items = append(declarations.Items, fsm.Item{Kind: fsm.ItemUnregistered, Command: command.Encode()})
	}
	s := fsm.New()
	if _, err := apply(s, fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: genesis}}}); err != nil {
		return nil, err
	}
	if _, err := apply(s, declarations); err != nil {
		return nil, err
	}
	if n := s.Inbox().Stats().Consumers; n != consumers {
		return nil, fmt.Errorf("the state accepted %d of %d consumers", n, consumers)
	}
	return s, nil
}

func apply(s *fsm.State, e fsm.Entry) ([]fsm.Result, error) {
	return s.Apply(s.Index()+1, 1, e.Encode(nil))
}

// advance applies empty entries until cluster time reaches the target.
func advance(s *fsm.State, target uint64) error {
	for s.Time() < target {
		if _, err := apply(s, fsm.Entry{Time: target}); err != nil {
			return err
		}
	}
	return nil
}
