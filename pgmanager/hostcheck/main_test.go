package hostcheck_test

import (
	"testing"

	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }
