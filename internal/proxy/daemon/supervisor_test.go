package daemon

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestReusedProcessIDIsNotTakenForAProxy(t *testing.T) {
	_, err := openPidfd(fmt.Sprint("/run/proxy/", os.Getpid()))
	if !strings.Contains(fmt.Sprint(err), "is not this node's proxy") {
		t.Errorf("got %v", err)
	}
}
