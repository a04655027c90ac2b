package session

import (
	"bufio"
	"io"
	"net"
	"time"

	"matriarch/internal/proxy/wire"
)

// forwardRequests forwards the client's messages until a connection fails.
func (s *Session) forwardRequests() error {
	fromClient := bufio.NewReaderSize(wire.ReaderFunc(func(p []byte) (int, error) {
		if s.isSending { // Only this goroutine changes the field.
			if err := s.toServer.Flush(); err != nil {
				return 0, err
			}
		}
		return s.client.Read(p)
	}), bufferSize)
	s.fromClient = fromClient
	for {
		if fromClient.Buffered() < wire.HeaderSize {
			if err := s.finishSending(); err != nil {
				return err
			}
		}
		header, err := fromClient.Peek(wire.HeaderSize)
		if err != nil {
			return err
		}
		size, err := wire.ParseSize(header)
		if err == nil {
			err = s.admit(header[0])
		}
		if err == nil && s.observed.needsBody(header[0]) {
			err = s.examineAndForward(fromClient, size)
		} else if err == nil {
			err = wire.Copy(s.toServer, fromClient, size)
		}
		if err != nil {
			return err
		}
	}
}

// finishSending flushes the admitted messages. The session can be parked only afterwards.
func (s *Session) finishSending() error {
	if !s.isSending {
		return nil
	}
	if err := s.toServer.Flush(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isSending = false
	if s.hold != nil || s.hasDelayedMessage {
		s.hasDelayedMessage = false
		s.wake()
	}
	return nil
}

// admit waits until a message of the client may go to the server.
func (s *Session) admit(messageType byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasSentTerminate = messageType == 'X'
	if s.hasSentTerminate && s.phase != Running { // Terminate needs no move.
		return io.EOF
	}
	for !s.hasEnded && (s.phase != Running || s.hold != nil && s.progress.mayDelay(messageType)) {
		if s.isSending {
			s.mu.Unlock()
			err := s.finishSending()
			s.mu.Lock()
			if err != nil {
				return err
			}
			continue
		}
		if !s.hasDelayedMessage {
			s.hasDelayedMessage = true
			s.changed.Broadcast() // A closed session now needs a backend.
		}
		s.clientIsWaiting.Notify()
		s.changed.Wait()
	}
	if s.hasEnded || s.progress.isIdle() && s.endIfDismissed(DismissalGrace) {
		return net.ErrClosed
	}
	s.isSending = true
	s.saved.Store(nil)
	if !s.progress.awaitsAnswer() {
		s.requestedAt = time.Now()
	}
	if s.progress.isIdle() {
		s.busySince = s.requestedAt
	}
	s.progress.onClientMessage(messageType)
	return nil
}

// examineAndForward forwards a message whose content may reveal state.
func (s *Session) examineAndForward(from *bufio.Reader, size int) error {
	if size <= bufferSize {
		m, err := from.Peek(size)
		if err != nil {
			return err
		}
		s.recordRequest(m, nil)
		return wire.Copy(s.toServer, from, size)
	}
	head := make(wire.Message, min(size, maxExaminedSize))
	if _, err := io.ReadFull(from, head); err != nil {
		return err
	}
	size -= len(head)
	if size == 0 {
		s.recordRequest(head, nil)
		_, err := s.toServer.Write(head)
		return err
	}
	_, err := s.toServer.Write(head)
	// The last byte is withheld, so that the server cannot answer before the message is recorded.
	s.recordRequest(head, func() (part []byte) {
		if err == nil {
			part, err = from.Peek(min(size-1, max(1, from.Buffered())))
		}
		size -= len(part)
		if err == nil {
			err = wire.Copy(s.toServer, from, len(part))
		}
		return part
	})
	if err != nil {
		return err
	}
	return wire.Copy(s.toServer, from, size)
}

func (s *Session) recordRequest(m wire.Message, readMore func() []byte) {
	replacesUnnamed := s.observed.record(m, readMore)
	if s.observed.Parameters.MayHideWarnings {
		s.AssumeHiddenWarnings()
	}
	if replacesUnnamed {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.progress.isReplacingUnnamed = true
	}
}
