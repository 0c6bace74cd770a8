package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
)

func TestJoinEndpoint(t *testing.T) {
	join := "POST /cluster/config/join fingerprint=" + strings.Repeat("AB:", 31) + "AB&password=secret&hostname="
	transcript(t, "clusterjoin", demotest.New(t), strings.Join([]string{
		join + "n1.example.org",
		join + "2001:db8::1&link0=10.10.1.4&link1=address=10.10.2.4&votes=1&force=0",
		join + "https://n1:8006",
		join + "n1&nodeid=4&votes=2&force=1&link2=10.10.3.4",
		join + "n1&link0=10.10.1.4,priority=3",
		"POST /cluster/config/join hostname=n1&fingerprint=AB",
	}, "\n"))
}
