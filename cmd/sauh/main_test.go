package main

import (
	"os"
	"strings"
	"testing"
)

// TestMain makes the test binary act as sauh when it is called with a command, by a test or by the agent.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		main()
	}
	m.Run()
}
