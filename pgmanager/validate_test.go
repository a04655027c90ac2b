package pgmanager

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

func TestValidationRevealsNoFile(t *testing.T) {
	p := primary(t, func(c *Config) { c.Parameters["archive_command"] = "SECRET" })
	key := p.writeFile("key", "SECRET\n")
	refused := func(g Given) {
		t.Helper()
		changes, err := p.Judge(p.ctx(), g)
		accepted := err == nil && (len(changes) == 0 || changes[0].Refused == "")
		if answer := fmt.Sprint(changes, err); accepted || strings.Contains(answer, "SECRET") {
			t.Fatalf("%+v: %s", g, answer)
		}
	}
	refused(Given{Parameters: map[string]string{"ARCHIVE_COMMAND": "x"}})
	fifo, loop := filepath.Join(p.dir, "fifo"), p.writeFile("loop", "@loop @loop\n")
	large := p.writeFile("large", "a\n")
	p.must(errors.Join(syscall.Mkfifo(fifo, 0o644), os.Truncate(large, 1<<30)))
	for _, line := range []string{
		"@" + key + " all all all trust", "include " + key, `"include" ` + key, "# x\ninclude " + key, `host all \`,
		"host all all all @" + key, "host all all all trust @" + key, "host all all 10.0.0.0 @" + key + " trust",
		"host all @" + p.writeFile("nested", "@/SECRET\n") + " all reject",
	} {
		refused(Given{HBA: []string{line}})
	}
	for _, file := range []string{
		fifo, loop, large, p.dir, "/dev/urandom", "/proc/self/environ", "/proc/version",
		p.writeFile("device", "a, @/dev/zero\n"), p.writeFile("directive", "include "+fifo+"\n"),
	} {
		refused(Given{HBA: []string{`host all @"` + file + `" all reject`}})
		refused(Given{Ident: []string{"m @" + file + " app"}})
	}
	refused(Given{Parameters: map[string]string{"ssl_ca_file": fifo}})
	changes, err := p.Judge(p.ctx(), Given{HBA: []string{"host all @" + key + " all reject"}})
	if err != nil || len(changes) > 0 {
		t.Errorf("a list of roles is refused: %v, %v", changes, err)
	}
}

// Concurrent validations hold one session between them, and callers beyond the queue are refused.
func TestValidationsQueue(t *testing.T) {
	p := primary(t)
	p.validations.running <- struct{}{}
	results := make(chan error, maxValidations+1)
	var callers sync.WaitGroup
	for range cap(results) {
		callers.Go(func() {
			_, err := p.Judge(p.ctx(), Given{Parameters: map[string]string{"a.b": "1"}})
			results <- err
		})
	}
	contains(t, <-results, "too many")
	const sessions = "SELECT count(*)::int FROM pg_stat_activity WHERE backend_type = 'client backend'"
	if n := value[int](p, sessions); n > 5 {
		t.Errorf("%d sessions are open while the callers wait", n)
	}
	<-p.validations.running
	callers.Wait()
	for range maxValidations {
		p.must(<-results)
	}
}
