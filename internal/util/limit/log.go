package limit

import (
	"maps"
	"sync"
	"time"
)

// LogRate limits repeated log messages to one per minute for each key. It tracks at most 1024 keys, and suppresses
// messages with further keys until a tracked key is a minute old. The zero value is ready for use.
type LogRate struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// Allow reports whether a message with this key may be logged now. If so, the key is suppressed for the next minute.
func (q *LogRate) Allow(key string) bool {
	const every, most = time.Minute, 1024
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	if t, ok := q.last[key]; ok && now.Sub(t) < every {
		return false
	}
	if q.last == nil {
		q.last = map[string]time.Time{}
	}
	if len(q.last) >= most {
		maps.DeleteFunc(q.last, func(_ string, t time.Time) bool { return now.Sub(t) >= every })
	}
	if len(q.last) >= most {
		return false
	}
	q.last[key] = now
	return true
}
