package cephadmin

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/host/wait"
)

// hostKeyPrefix precedes a node's name in the monitors' key-value store. The value is the node's CRUSH host, which Ceph
// names after the short host name. Only nodes whose name differs from it have a key.
const hostKeyPrefix = "sauh/crush-host/"

// crushHost returns the name of the CRUSH host that has a node's OSDs.
func crushHost(ctx context.Context, runCeph cephRunner, tree ceph.Tree, node string) (string, error) {
	output, err := runCeph(ctx, "config-key", "get", hostKeyPrefix+node)
	if _, missing := errors.AsType[*ceph.Refusal](err); err != nil && !missing {
		return "", err
	}
	if host := strings.TrimSpace(string(output)); slices.Contains(tree.Hosts(), host) {
		return host, nil
	}
	return node, nil
}

// publishHost records this node's CRUSH host, so that other nodes can find it even after this node is lost.
func (c *Service) publishHost(ctx context.Context) error {
	name, err := os.Hostname()
	host, _, _ := strings.Cut(name, ".")
	if err != nil || host == c.Node {
		return err
	}
	_, err = daemons.Ask(ctx, "config-key", "set", hostKeyPrefix+c.Node, host)
	return err
}

// publishHostEventually calls publishHost for existing OSDs until it succeeds.
func (c *Service) publishHostEventually(ctx context.Context) {
	isOSD := func(d daemons.Daemon) bool { return d.Kind == "osd" }
	for ctx.Err() == nil && slices.ContainsFunc(c.Supervisor.List(), isOSD) {
		attempt, cancel := context.WithTimeout(ctx, time.Minute)
		err := c.publishHost(attempt)
		cancel()
		if err == nil {
			return
		}
		wait.Sleep(ctx, time.Minute)
	}
}
