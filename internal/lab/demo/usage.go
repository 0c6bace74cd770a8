package demo

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// usage is what a storage has used so far, on all nodes together.
type usage struct {
	sent   int64         // by all in the cluster's network, in bytes
	cpu    time.Duration // of its daemons
	memory int64         // of its daemons, now, in bytes
}

func (c *comparison) usage(ctx context.Context, daemons []string) (u usage, err error) {
	st, err := c.room.Status(ctx)
	if err != nil {
		return u, err
	}
	for _, n := range st.Nodes {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", n.PID))
		if err != nil {
			return u, fmt.Errorf("read the traffic counters of %s: %w", n.Node, err)
		}
		sent, err := sentBy("eth1", string(text))
		if err != nil {
			return u, fmt.Errorf("read the traffic counters of %s: %w", n.Node, err)
		}
		u.sent += sent
		for _, pid := range n.PIDs {
			p, err := readProcess(pid)
			if err != nil || !slices.Contains(daemons, p.name) {
				continue // another one, or it has ended
			}
			u.cpu += time.Duration(p.ticks) * (time.Second / ticksPerSecond)
			u.memory += p.rss
		}
	}
	return u, nil
}

// sentBy finds the bytes that a network card has sent in /proc/PID/net/dev.
func sentBy(card, text string) (int64, error) {
	for line := range strings.Lines(text) {
		name, counters, _ := strings.Cut(strings.TrimSpace(line), ":")
		if f := strings.Fields(counters); name == card && len(f) > 8 { // eight counters of what it has received come first
			return strconv.ParseInt(f[8], 10, 64)
		}
	}
	return 0, fmt.Errorf("interface %s not found", card)
}
