package newcluster

import (
	"testing"

	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }
