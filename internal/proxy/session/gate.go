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
	fromClient := bufio.NewReaderSize(readerFunc(func(p []byte) (int, error) {
		if s.isSending { // Only this goroutine changes the field.
			if err := s.toServer.Flush(); err != nil {
				return 0, err
			}
		}
		return s.client.Read(p)
	}), bufferSize)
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
			err = copyBytes(s.toServer, fromClient, size)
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
	if s.hasSentTerminate = messageType == 'X'; s.hasSentTerminate && s.phase != Running { // Terminate needs no move.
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
		s.hasDelayedMessage = true
		s.clientIsWaiting.Notify()
		s.changed.Wait()
	}
	if s.hasEnded {
		return net.ErrClosed
	}
	s.isSending = true
	if s.progress.isIdle() {
		s.busySince = time.Now()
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
		s.recordRequest(m, true)
		return copyBytes(s.toServer, from, size)
	}
	window := make(wire.Message, min(size, maxExaminedSize))
	if _, err := io.ReadFull(from, window); err != nil {
		return err
	}
	s.recordRequest(window, len(window) == size)
	for part, isSQL := window, window.Type() == 'Q' || window.Type() == 'P'; ; {
		_, err := s.toServer.Write(part)
		if size -= len(part); err != nil || size == 0 {
			return err
		}
		copy(window, window[len(window)-maxCallLength:]) // The overlap contains a name that the window has cut.
		window = window[:min(len(window), maxCallLength+size)]
		part = window[maxCallLength:]
		if _, err := io.ReadFull(from, part); err != nil {
			return err
		}
		if isSQL {
			s.observed.names.scanUnbound(window)
		}
	}
}

func (s *Session) recordRequest(m wire.Message, isWhole bool) {
	if s.observed.record(m, isWhole) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.progress.isUnnamedNew = true
	}
}
