//go:build unix

package conformance

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// call is one request to a driver, with its events and response.
type call struct {
	t       *testing.T
	driver  *driver
	id      int
	request object

	done     chan struct{}
	response line // valid once done is closed

	mu     sync.Mutex
	events []line
}

func (c *call) String() string { return fmt.Sprintf("%s %.300q", c.driver.name, fmt.Sprint(c.request)) }

func (c *call) receive(l line) {
	if l.Event == "" {
		c.response = l
		close(c.done)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, l)
}

// wait returns the response, or an error if there is none. Any goroutine may call it.
func (c *call) wait() (line, error) {
	select {
	case <-c.done:
		return c.response, nil
	case <-c.driver.exited:
		return line{}, fmt.Errorf("%v: the driver exited:\n%s", c, c.driver.stderr.String())
	// This wait exceeds the client's own timeout, because the client's timeout error is more
	// useful.
	case <-time.After(2 * waitTimeout):
		return line{}, fmt.Errorf("%v: no response", c)
	}
}

// decode waits for a successful response. Any goroutine may call it.
func (c *call) decode(result any) error {
	response, err := c.wait()
	if err != nil {
		return err
	}
	if response.Error != nil {
		return fmt.Errorf("%v failed: %+v", c, *response.Error)
	}
	if response.Result == nil {
		return fmt.Errorf("%v: the response has no result", c)
	}
	return json.Unmarshal(response.Result, result)
}

func resultOf[T any](c *call) (result T) {
	c.t.Helper()
	require.NoError(c.t, c.decode(&result))
	return result
}

func (c *call) succeeds() {
	c.t.Helper()
	resultOf[any](c)
}

func (c *call) returns(want any) {
	c.t.Helper()
	encoded, err := json.Marshal(want)
	require.NoError(c.t, err)
	require.JSONEq(c.t, string(encoded), string(resultOf[json.RawMessage](c)), "%v", c)
}

func (c *call) fails() failure {
	c.t.Helper()
	response, err := c.wait()
	require.NoError(c.t, err)
	require.NotNil(c.t, response.Error, "%v must fail, but returned %.300s", c, response.Result)
	return *response.Error
}

// failsWith checks that the call fails, and compares the failure with the fields that are set in
// want, except for its keys. The expected kind defaults to "kvonce".
func (c *call) failsWith(want failure) failure {
	c.t.Helper()
	got := c.fails()
	if want.Kind == "" {
		want.Kind = "kvonce"
	}
	setDefault(&want.Message, got.Message)
	setDefault(&want.Code, got.Code)
	setDefault(&want.Outcome, got.Outcome)
	setDefault(&want.Status, got.Status)
	setDefault(&want.Action, got.Action)
	setDefault(&want.IdempotencyKey, got.IdempotencyKey)
	want.Key, want.CauseKey = got.Key, got.CauseKey
	require.Equal(c.t, want, got, "%v", c)
	return got
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

func (c *call) eventsNamed(name string) []line {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.events), func(l line) bool { return l.Event != name })
}

// await waits for an event, and fails the test if the call finishes without reporting that event.
func (c *call) await(event string) line {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("%v reports %s", c, event), func() bool {
		return c.finished() || len(c.eventsNamed(event)) > 0
	})
	events := c.eventsNamed(event)
	if len(events) == 0 {
		require.Fail(c.t, "missing event", "%v finished without %s: %s %+v", c, event, c.response.Result, c.response.Error)
	}
	return events[0]
}

func (c *call) finished() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

func (c *call) started() attempt {
	c.t.Helper()
	return c.await("started").attempt
}

func (c *call) proceed() { c.driver.send(c.t, object{"op": "proceed", "target": c.id}) }
func (c *call) cancel()  { c.driver.send(c.t, object{"op": "cancel", "target": c.id}) }

// count returns how often the calls reported an event.
func count(event string, calls ...*call) (n int) {
	for _, c := range calls {
		n += len(c.eventsNamed(event))
	}
	return n
}
