package session

// progress follows the message types of both directions, in order to know when a session is idle. Where the protocol
// is ambiguous, it errs toward a busy session.
type progress struct {
	unanswered      int  // requests that will get a ReadyForQuery
	isInBatch       bool // Messages of the extended protocol have not been followed by a Sync.
	isInTransaction bool
	// isSkippable means that the last message was not the first of its batch, so an error can make the server skip it.
	isSkippable bool

	isCopyingIn bool
	// lastWasExecute and syncsAfterExecute find the Sync that libpq sends before it knows of a COPY. The server ignores
	// it.
	lastWasExecute     bool
	syncsAfterExecute  int
	expectsIgnoredSync bool // Such a Sync was subtracted from unanswered since the last ReadyForQuery.
	hasSeenError       bool // The server has sent an error since the last ReadyForQuery.
	// maySeemIdleEarly means that unanswered may be too low. If a COPY in the extended protocol fails before it reads
	// any data, the server answers a Sync that was expected to be ignored.
	maySeemIdleEarly bool

	unconfirmed int // Parse and Close messages without a ParseComplete or CloseComplete
	// unconfirmedChanges has the changes since the server last answered everything.
	unconfirmedChanges statementChanges
	// mayHaveKeptStatement means that the server may not have reached an unconfirmed message that drops a statement. A
	// Parse that merely fails drops the unnamed statement anyway.
	mayHaveKeptStatement bool
	// maybeSkipped has the changes that the server may have skipped after an error.
	maybeSkipped statementChanges
}

func (p *progress) isIdle() bool { return p.unanswered == 0 && !p.isInBatch && !p.isInTransaction }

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
	p.isSkippable = p.isInBatch
	switch messageType {
	case 'Q', 'F': // Query, FunctionCall
		p.unanswered, p.isInBatch, p.lastWasExecute = p.unanswered+1, false, false
	case 'S': // Sync
		p.unanswered, p.isInBatch, p.syncsAfterExecute = p.unanswered+1, false, p.syncsAfterExecute+1
	case 'E': // Execute
		p.isInBatch, p.lastWasExecute, p.syncsAfterExecute = true, true, 0
	case 'P', 'C': // Parse, Close
		p.isInBatch, p.unconfirmed = true, p.unconfirmed+1
	case 'c', 'f': // CopyDone, CopyFail
		if p.isCopyingIn && p.lastWasExecute {
			p.unanswered, p.isInBatch = max(0, p.unanswered-p.syncsAfterExecute), true
			p.expectsIgnoredSync = p.syncsAfterExecute > 0
		}
		p.isCopyingIn = false
	case 'd', 'H': // CopyData, Flush
	default:
		p.isInBatch = true
	}
}

func (p *progress) onReadyForQuery(status byte) {
	p.unanswered, p.isInTransaction, p.isCopyingIn = max(0, p.unanswered-1), status != 'I', false
	p.maySeemIdleEarly = p.maySeemIdleEarly || p.expectsIgnoredSync && p.hasSeenError
	p.expectsIgnoredSync, p.hasSeenError = false, false
	if p.unanswered == 0 && !p.isInBatch {
		if p.unconfirmedChanges.replacesUnnamed {
			p.maybeSkipped.replacesUnnamed = p.unconfirmed != 0
		}
		if p.unconfirmedChanges.dropsNamePositions && p.mayHaveKeptStatement && p.unconfirmed != 0 {
			p.maybeSkipped.dropsNamePositions = true
		}
		p.unconfirmed, p.unconfirmedChanges, p.mayHaveKeptStatement = 0, statementChanges{}, false
	}
}

// onStatementChanges records what the client's last message changes, if the server carries that message out.
func (p *progress) onStatementChanges(changes statementChanges) {
	sum := &p.unconfirmedChanges
	sum.replacesUnnamed = sum.replacesUnnamed || changes.replacesUnnamed
	sum.dropsNamePositions = sum.dropsNamePositions || changes.dropsNamePositions
	p.mayHaveKeptStatement = p.mayHaveKeptStatement || changes.dropsNamePositions && p.isSkippable
}

func (p *progress) onError(sqlState string) {
	p.hasSeenError = true
	switch sqlState {
	case "08P01", "22021", "22P05": // The server could not decode a message, or its text.
		p.mayHaveKeptStatement = true
	}
}
