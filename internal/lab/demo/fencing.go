package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/lab/report"
)

// addFenceDevices configures every node's BMC as a fence device and waits until the cluster has tested each: it does
// not use an untested one. Redfish is built into the lab, while IPMI needs another package.
func (d *demo) addFenceDevices(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, memberLimit)
	defer cancel()
	if err := provision.SetFenceDevices(ctx, d.room, d.machines.on(d.run.Nodes[0]), pveconf.FenceRedfish); err != nil {
		return err
	}
	if err := d.awaitFenceDevices(ctx, len(d.run.Nodes)); err != nil {
		return err
	}
	d.tell("%d Redfish BMCs are configured as fence devices and tested", len(d.run.Nodes))
	return nil
}

// removeFenceDevices leaves the lease as the only fence method.
func (d *demo) removeFenceDevices(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, memberLimit)
	defer cancel()
	if err := d.machines.on(d.run.Nodes[0]).SetFenceFile(ctx, "", ""); err != nil {
		return err
	}
	return d.awaitFenceDevices(ctx, 0)
}

// awaitFenceDevices waits until every node, any of which may become the manager, lists want tested fence devices.
func (d *demo) awaitFenceDevices(ctx context.Context, want int) error {
	return await(ctx, "the fence devices", agentLimit, 200*time.Millisecond, func(ctx context.Context) error {
		for _, n := range d.run.Nodes {
			if err := provision.CheckFenceDevices(ctx, d.machines.on(n), want); err != nil {
				return fmt.Errorf("%s: %w", n, err)
			}
		}
		return nil
	})
}

// failAndFence is failNode, and records how the cluster fenced the node. Another method than want is a warning: a
// cluster that falls back to the lease works as designed.
func (d *demo) failAndFence(ctx context.Context, kind, node string, want report.FenceMethod) error {
	const step = "identify the fence method"
	before, logErr := d.readAgentLogs()
	count := len(d.run.Failovers)
	err := d.failNode(ctx, kind, node)
	if len(d.run.Failovers) == count {
		return err // the power was not cut
	}
	after, afterErr := d.readAgentLogs()
	if logErr = errors.Join(logErr, afterErr); logErr != nil {
		d.warn(ctx, step, logErr)
		return err
	}
	var added []string
	for i := range after {
		added = append(added, strings.TrimPrefix(after[i], before[i]))
	}
	f := &d.run.Failovers[count]
	f.FenceReason = fenceReason(node, added)
	f.FencedBy = fenceMethod(f.FenceReason)
	if f.FenceReason == "" {
		d.warn(ctx, step, fmt.Errorf("no HA manager logged that it fenced %s", node))
		return err
	}
	d.tell("%s was fenced by %s: %s", node, f.FencedBy, f.FenceReason)
	if f.FencedBy != want {
		d.warn(ctx, step, fmt.Errorf("%s was fenced by %s instead of %s: %s", node, f.FencedBy, want, f.FenceReason))
	}
	return err
}

// readAgentLogs returns the log of each node's agent.
func (d *demo) readAgentLogs() ([]string, error) {
	var logs []string
	for _, n := range d.run.Nodes {
		text, err := os.ReadFile(filepath.Join(d.room.Log(n), "sauh-agent.log"))
		if err != nil {
			return nil, fmt.Errorf("read the agent log of %s: %w", n, err)
		}
		logs = append(logs, string(text))
	}
	return logs, nil
}

// fenceReason returns the reason for the last attempt to fence node in the agents' logs, "" if there was none. The
// HA manager's log is the only record of it: the store keeps that a node is fenced, but not why.
func fenceReason(node string, logs []string) string {
	entry := regexp.MustCompile(`(?m)^time=(\S+) level=\S+ msg=("(?:[^"\\]|\\.)*")`)
	var reason string
	var last time.Time
	for _, m := range entry.FindAllStringSubmatch(strings.Join(logs, "\n"), -1) {
		at, timeErr := time.Parse(time.RFC3339, m[1])
		message, quoteErr := strconv.Unquote(m[2])
		why, ok := strings.CutPrefix(message, "ha: "+ha.Cut{Node: node}.Why())
		if timeErr == nil && quoteErr == nil && ok && why != "" && !at.Before(last) {
			reason, last = why, at
		}
	}
	return reason
}

// fenceMethod classifies the HA manager's reason; "" if it names neither a BMC nor the lease.
func fenceMethod(reason string) report.FenceMethod {
	switch {
	case strings.HasPrefix(reason, pveconf.FenceRedfish+": "):
		return report.FencedByBMC
	case strings.Contains(reason, "longer than its lease can last"):
		return report.FencedByLease
	}
	return ""
}
