package lease_test

import (
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { testutil.RunWithRapidSeed(m) }
