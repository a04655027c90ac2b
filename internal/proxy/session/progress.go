package session

// progress follows the message types of both directions, in order to know when a session is idle. Where the protocol
// is ambiguous, it errs toward a busy session.
type progress struct {
	unanswered      int  // requests that will get a ReadyForQuery
	answered        int  // ReadyForQuery messages since the login
	isInBatch       bool // Messages of the extended protocol have not been followed by a Sync.
	isInTransaction bool
	statements      int // Query, FunctionCall and Execute messages since the session was idle

	hasTerminatedIdle bool // The client has sent Terminate while no request was unanswered.

	isCopyingIn bool
	// lastWasExecute and syncsAfterExecute find the Sync that libpq sends before it knows of a COPY. The server ignores
	// it.
	lastWasExecute    bool
	syncsAfterExecute int

	unconfirmed int // Parse and Close messages without a ParseComplete or CloseComplete
	// isReplacingUnnamed means that the client has parsed an unnamed statement since the session was last idle.
	isReplacingUnnamed bool
	// isUnnamedUnknown means that the server may have skipped the last such Parse after an error.
	isUnnamedUnknown bool
}

func (p *progress) isIdle() bool { return p.unanswered == 0 && !p.isInBatch && !p.isInTransaction }

// awaitsAnswer reports whether the backend may be working on a request.
func (p *progress) awaitsAnswer() bool { return p.unanswered > 0 || p.isInBatch }

// lastRequest returns the value that answered will have when the backend has finished all requests so far.
func (p *progress) lastRequest() int {
	if p.isInBatch {
		return p.answered + p.unanswered + 1
	}
	return p.answered + p.unanswered
}

// isOnlyStatement reports whether a response belongs to the only statement that the client has sent since the session
// was idle.
func (p *progress) isOnlyStatement() bool { return p.statements == 1 && !p.isInTransaction }

// mayDelay reports whether a client's message can wait without keeping the session from becoming idle.
func (p *progress) mayDelay(messageType byte) bool {
	if p.isInBatch || p.unanswered == 0 {
		return p.isIdle()
	}
	continuesCopy := messageType == 'd' || messageType == 'c' || messageType == 'f' || messageType == 'H' ||
		messageType == 'S'
	return !continuesCopy
}

func (p *progress) onClientMessage(messageType byte) {
	if p.isIdle() {
		p.statements = 0
	}
	switch messageType {
	case 'Q', 'F': // Query, FunctionCall
		p.statements++
		p.unanswered = p.unanswered + 1
		p.isInBatch = false
		p.lastWasExecute = false
	case 'S': // Sync
		p.unanswered = p.unanswered + 1
		p.isInBatch = false
		p.syncsAfterExecute = p.syncsAfterExecute + 1
	case 'E': // Execute
		p.statements++
		p.isInBatch = true
		p.lastWasExecute = true
		p.syncsAfterExecute = 0
	case 'P', 'C': // Parse, Close
		p.isInBatch, p.unconfirmed = true, p.unconfirmed+1
	case 'c', 'f': // CopyDone, CopyFail
		if p.isCopyingIn && p.lastWasExecute {
			p.unanswered, p.isInBatch = max(0, p.unanswered-p.syncsAfterExecute), true
		}
		p.isCopyingIn = false
	case 'd', 'H', 'p': // CopyData, Flush, a step of the authentication
	case 'X': // Terminate
		p.hasTerminatedIdle = !p.awaitsAnswer()
		p.isInBatch = true
	default:
		p.isInBatch = true
	}
}

func (p *progress) onReadyForQuery(status byte) {
	p.answered++
	p.unanswered = max(0, p.unanswered-1)
	p.isInTransaction = status != 'I'
	p.isCopyingIn = false
	if p.unanswered == 0 && !p.isInBatch {
		if p.isReplacingUnnamed {
			p.isUnnamedUnknown = p.unconfirmed != 0
		}
		p.unconfirmed, p.isReplacingUnnamed = 0, false
	}
}
