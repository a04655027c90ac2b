package pause_test

import (
	"os"
	"testing"

	"matriarch/test/harness/pgserver"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }
