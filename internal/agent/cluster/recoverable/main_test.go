package recoverable_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
)

func TestMain(m *testing.M) { agenttest.Main(m) }
