package settings_test

import (
	"testing"

	"matriarch/pgmanager/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }
