// Package session relays a logged-in session message by message, and moves it to the next primary in a switchover or
// restart (design/clients.md#moving-sessions).
//
// A session is idle when the server has answered every request and no transaction is open. A Hold parks an idle
// session: the client's next message waits, and the proxy reads the session's state from the backend. If the backend
// then shuts down, the proxy logs in to the next primary, restores the state, and reads it again to compare. In a
// switchover, that login usually takes place beforehand: see prepare.go. An idle session can also close its
// backend beforehand: see closed.go.
//
// Session.Detach parks a session in the same way, but exports its state, from which another proxy resumes it.
//
// A cancel request would end a commit's wait for its standbys with a success. Session.Cancel therefore asks the
// server's Agent first, and a success that is still in doubt waits for that agent's confirmation. A session that cannot
// move gets no Hold, but the same protection.
//
// Invariants:
//   - After a forwarded cancel request, the client learns of a commit only once the synchronous standbys have it.
//     Otherwise the session ends with SQLSTATE 08007, and the backend is left to finish its commit.
//   - The proxy sends queries of its own to the client's backend only during a Hold.
//   - A client's message is sent to at most one server. Only the definitions of prepared statements are repeated.
//   - A session whose state cannot be read or restored ends with SQLSTATE 57P01 and the reason.
//   - The memory of a session is bounded, whatever the size of its messages.
package session
