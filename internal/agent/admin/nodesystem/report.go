package nodesystem

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

// Report implements api.NodeSystem. A section that fails shows its error, so that a broken node still has a report.
func (s *System) Report(ctx context.Context, cluster bool) (string, error) {
	commands := []string{
		"uname -a", "cat /etc/os-release", "sauh node status", "sauh node services", "sauh node time", "free -m",
		"df -h --local", "lsblk", "ip -brief address", "ip route", "cat /etc/resolv.conf",
	}
	if cluster {
		commands = append(commands, "cat /etc/hosts", "sauh cluster status", "sauh ha status")
	}
	sections := make([]string, len(commands))
	var wg sync.WaitGroup
	for i, command := range commands {
		wg.Go(func() {
			text, err := s.query(ctx, strings.Fields(command)...)
			if err != nil {
				text = "failed: " + err.Error()
			}
			sections[i] = fmt.Sprintf("\n# %s\n%s\n", command, strings.TrimRight(text, "\n"))
		})
	}
	wg.Wait()
	var b strings.Builder
	fmt.Fprintf(&b, "Report of node %s, %s\n%s\n# packages\n", s.Node, time.Now().In(s.zone()).Format(time.RFC3339),
		strings.Join(sections, ""))
	packages, err := s.Versions(ctx)
	if err != nil {
		fmt.Fprintf(&b, "failed: %v\n", err)
	}
	for _, p := range packages {
		fmt.Fprintf(&b, "%s %s\n", p.Package, p.Version)
	}
	return b.String(), ctx.Err()
}
