package limit

import (
	"maps"
	"sync"
	"time"
)

// LogRate allows one log line a minute for each key, and for at most 1024 keys.
type LogRate struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// Allow reports whether a line with this key may be logged now, and counts it if so.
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
