// Package transport implements a node's network layer. It moves messages and enforces limits, but
// it never decides the result of a request. Applications use package client instead.
//
// A node listens on one port for clients and on another for its peers. Package kvoncev1 defines the
// messages of both.
//
// # The client port
//
// [Server] serves the gRPC services, and passes each request to a [Backend], which the node
// implements. A client normally keeps one stream open, called a session:
//
//  1. The client's Hello identifies it as a [Caller], and the node responds with a Welcome
//     (caller.go).
//  2. The session reads frames of requests, and passes each to [Backend.Do] without waiting for its
//     response (session.go).
//  3. The backend responds in any order. The responses wait in a queue, and leave in frames
//     (responsequeue.go). Each carries the tag of its request.
//
// A session is not a registration. If the stream breaks, the client opens another, to any node, and
// sends its unresolved requests again. The client registry makes that safe.
//
// Each connection has a memory budget, so that a slow or faulty client cannot exhaust the node. At
// a limit such as [maxInFlight], the session stops reading, and flow control slows the client.
// The file limits.go lists the limits.
//
// # The Raft port
//
// [StreamLayer] gives hashicorp/raft its connections. Each begins with a handshake in which both
// nodes identify themselves, and [Hellos] accepts or rejects the peer (handshake.go). Raft therefore
// never receives a message from another cluster. The same port carries the gRPC calls between
// nodes, such as forwarded requests; see [NewPeerServer].
package transport
