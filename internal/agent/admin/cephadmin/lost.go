package cephadmin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
)

// ForgetCephNode implements api.Ceph.
func (c *Service) ForgetCephNode(ctx context.Context, node string, force bool) (string, error) {
	return c.startTask(ctx, "cephforget", node, func(ctx context.Context, t *task.Task, _ map[string][]byte) error {
		mon, commands, err := planNodeRemoval(ctx, daemons.Ask, node, force)
		if err != nil {
			return err
		}
		if mon.IsValid() { // first, because the address is unknown once Ceph has removed the monitor
			if err := c.removeMonFromConf(ctx, mon); err != nil {
				return err
			}
		}
		for _, command := range commands {
			t.Logf("ceph %s", strings.Join(command, " "))
			if _, err := daemons.Ask(ctx, command...); err != nil {
				return err
			}
		}
		return updateRules(ctx, daemons.Ask) // the node may have been the last in its rack
	})
}

// planNodeRemoval returns the commands that remove a lost node from Ceph, and the address of its monitor, if it had
// one. It refuses a node with running daemons and, without force, one whose OSDs have the only replica of any data.
func planNodeRemoval(
	ctx context.Context, runCeph cephRunner, node string, force bool,
) (mon netip.Addr, commands [][]string, err error) {
	mon, running, err := findMon(ctx, runCeph, node)
	if err != nil {
		return mon, nil, err
	}
	output, err := runCeph(ctx, "osd", "tree")
	if err != nil {
		return mon, nil, err
	}
	tree, err := ceph.ParseTree(output)
	if err != nil {
		return mon, nil, err
	}
	host, err := crushHost(ctx, runCeph, tree, node)
	if err != nil {
		return mon, nil, err
	}
	commands, up := hostRemovalCommands(tree, host)
	switch {
	case len(commands) == 0 && !mon.IsValid():
		return mon, nil, model.Errorf(model.ErrNotFound,
			"Ceph has no daemons or CRUSH entries on node %s; see `sauh ceph status` and `sauh ceph crush`", node)
	case running || up:
		return mon, nil, model.Errorf(model.ErrBusy, "node %[1]s has running Ceph daemons; "+
			"remove them with `sauh ceph osd destroy ID --node %[1]s`, `sauh ceph mgr destroy --node %[1]s` and "+
			"`sauh ceph mon destroy --node %[1]s`", node)
	case len(commands) > 0 && !force:
		if err := checkDataAvailable(ctx, runCeph); err != nil {
			return mon, nil,
				fmt.Errorf("%w; wait a minute or bring node %s back online; use --force only if its disks are "+
					"permanently lost", err, node)
		}
	}
	if host != node {
		commands = append(commands, []string{"config-key", "rm", hostKeyPrefix + node})
	}
	commands = append(commands, []string{"auth", "rm", "mgr." + node})
	if mon.IsValid() {
		commands = append(commands, []string{"mon", "remove", node})
	}
	return mon, commands, nil
}

// hostRemovalCommands returns the commands that remove a CRUSH host and its OSDs, and whether one of those is up.
func hostRemovalCommands(tree ceph.Tree, host string) (commands [][]string, up bool) {
	i := slices.IndexFunc(tree, func(p ceph.CRUSHNode) bool { return p.Name == host && p.Type == "host" })
	if i < 0 {
		return nil, false
	}
	for _, p := range tree {
		if slices.Contains(tree[i].Children, p.ID) {
			up = up || p.Status == "up"
			commands = append(commands, []string{"osd", "purge", strconv.Itoa(p.ID), "--yes-i-really-mean-it"})
		}
	}
	return append(commands, []string{"osd", "crush", "remove", host}), up
}

// findMon returns the address of a node's monitor, which is invalid if there is none, and whether it is in the quorum.
func findMon(ctx context.Context, runCeph cephRunner, node string) (addr netip.Addr, inQuorum bool, err error) {
	output, err := runCeph(ctx, "quorum_status")
	if err != nil {
		return addr, false, err
	}
	var q struct {
		Quorum []string `json:"quorum_names"`
		Monmap struct {
			Mons []struct {
				Name string
				Addr string `json:"public_addr"` // "10.0.2.3:6789/0"
			}
		}
	}
	if err := json.Unmarshal(output, &q); err != nil {
		return addr, false, fmt.Errorf("read Ceph monitor status: %w", err)
	}
	for _, m := range q.Monmap.Mons {
		if m.Name == node {
			host, _, _ := strings.Cut(m.Addr, "/")
			port, err := netip.ParseAddrPort(host)
			if err != nil {
				return addr, false, fmt.Errorf("read the address of Ceph monitor %s: %w", node, err)
			}
			addr = port.Addr()
		}
	}
	return addr, slices.Contains(q.Quorum, node), nil
}

// checkDataAvailable returns an error while some placement groups cannot be read.
func checkDataAvailable(ctx context.Context, runCeph cephRunner) error {
	output, err := runCeph(ctx, "status")
	if err != nil {
		return err
	}
	s, err := ceph.ParseStatus(output)
	if err == nil && s.Readable < s.PGs {
		err = model.Errorf(model.ErrBusy, "%d of %d Ceph placement groups have no available replica on a running node",
			s.PGs-s.Readable, s.PGs)
	}
	return err
}
