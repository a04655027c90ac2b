// Package session relays a logged-in session message by message, and moves it to the next primary in a switchover or
// restart (decision 114).
//
// A session is idle when the server has answered every request and no transaction is open. A Hold parks an idle
// session: the client's next message waits, and the proxy reads the session's state from the backend. If the backend
// then shuts down, the proxy logs in to the next primary, restores the state, and reads it again to compare. In a
// switchover, that login usually takes place beforehand: see Session.OpenSpare.
//
// Invariants:
//   - The proxy sends queries of its own only during a Hold, and to a spare backend.
//   - A client's message is sent to at most one server. Only the definitions of prepared statements are repeated.
//   - A session whose state cannot be read or restored ends with SQLSTATE 57P01 and the reason.
//   - The memory of a session is bounded, whatever the size of its messages.
package session
