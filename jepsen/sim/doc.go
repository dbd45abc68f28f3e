// Package sim runs whole nodes and real clients on virtual time, over a network in memory. It
// consists of tests; see "Simulation" in jepsen/README.md.
//
// Only injected delays take virtual time, so a busy machine causes no timeouts. A seed fixes the
// features and the schedule of faults, but not those delays, the order of goroutines or Raft's
// random timeouts, so two runs of one seed differ.
package sim
