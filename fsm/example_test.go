package fsm_test

import (
	"fmt"
	"log"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/registry"
)

// A client increments a counter, retries that request, and then sends a new one. The retry gets the
// stored response and does not change the counter.
func Example() {
	state := fsm.New()

	// apply takes the place of Raft: it commits one item as the next log entry.
	apply := func(item fsm.Item) fsm.Result {
		const term = 1
		entry := fsm.Entry{Items: []fsm.Item{item}}
		results, err := state.Apply(state.Index()+1, term, entry.Encode(nil))
		if err != nil {
			log.Fatal(err)
		}
		return results[0]
	}

	apply(fsm.Item{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{
		ClusterName: "example",
		Settings:    fsm.DefaultSettings(),
	}})

	verifier := registry.Verifier{1} // A real verifier is the hash of the client's random secret.
	registered := apply(fsm.Item{Kind: fsm.ItemRegister, Register: registry.Registration{Verifier: verifier}})

	increment := fsm.Command{
		Kind: fsm.Increment,
		Op:   fsm.Op{Kind: fsm.Increment, Key: []byte("tickets"), Delta: 1},
	}
	for _, sequence := range []uint64{1, 1, 2} {
		request := fsm.Request{
			Seq:      sequence,
			Progress: registry.Progress{First: sequence}, // acknowledges all earlier responses
			Command:  increment.Encode(),
		}
		result := apply(fsm.Item{Kind: fsm.ItemGroup, Group: fsm.Group{
			Client:   registered.Client.ID,
			Verifier: verifier,
			Requests: []fsm.Request{request},
		}})
		response, err := result.Response()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("sequence %d: tickets=%d replayed=%t\n", sequence, response.Ops[0].Number, result.Replayed)
	}

	// Output:
	// sequence 1: tickets=1 replayed=false
	// sequence 1: tickets=1 replayed=true
	// sequence 2: tickets=2 replayed=false
}
