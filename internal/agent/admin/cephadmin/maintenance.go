package cephadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// SetCephFlag implements api.CephMaintenance.
func (c *Service) SetCephFlag(ctx context.Context, flag string, set bool) error {
	_, err := c.QueryCeph(ctx, flagCommand(flag, set)...)
	return err
}

// SetCephFlags implements api.CephMaintenance.
func (c *Service) SetCephFlags(ctx context.Context, flags map[string]bool) (string, error) {
	return c.Tasks.Start(ctx, "cephsetflags", "", func(ctx context.Context, t *task.Task) error {
		for _, flag := range slices.Sorted(maps.Keys(flags)) {
			t.Logf("ceph %s", strings.Join(flagCommand(flag, flags[flag]), " "))
			if err := c.SetCephFlag(ctx, flag, flags[flag]); err != nil {
				return err
			}
		}
		return nil
	})
}

func flagCommand(flag string, set bool) []string {
	if set {
		return []string{"osd", "set", flag}
	}
	return []string{"osd", "unset", flag}
}

// ScrubCephOSD implements api.CephMaintenance.
func (c *Service) ScrubCephOSD(ctx context.Context, id int, deep bool) error {
	ctx, cancel := context.WithTimeout(ctx, 2*c.Storages.Timeout())
	defer cancel()
	return scrub(ctx, daemons.Ask, id, deep)
}

func scrub(ctx context.Context, runCeph cephRunner, id int, deep bool) error {
	tree, err := cephTree(ctx, runCeph)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(tree, func(p ceph.CRUSHNode) bool { return p.ID == id && p.Type == "osd" })
	switch {
	case i < 0:
		return model.Errorf(model.ErrNotFound, "osd.%d does not exist; run `sauh ceph crush` to list OSDs", id)
	case tree[i].Status != "up":
		return model.Errorf(model.ErrUnavailable, "osd.%d is down; start it before you scrub it", id)
	}
	verb := "scrub"
	if deep {
		verb = "deep-scrub"
	}
	_, err = runCeph(ctx, "osd", verb, strconv.Itoa(id))
	return err
}

// CephUnsafeReason implements api.CephMaintenance. It returns the reason why Ceph considers it unsafe to stop or
// destroy a daemon, or "".
func (c *Service) CephUnsafeReason(ctx context.Context, action, kind, id string) (string, error) {
	reason, err := ceph.CheckSafety(ctx, daemons.Ask, action, kind, id)
	if err != nil {
		return "", model.Errorf(model.ErrUnavailable, "query Ceph: %v", err)
	}
	return reason, nil
}

// CephCrushMap implements api.CephMaintenance.
func (c *Service) CephCrushMap(ctx context.Context) (string, error) {
	dir, err := os.MkdirTemp("", "sauh-crush-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(dir) }() // one small file
	file := filepath.Join(dir, "map")
	if _, err := c.QueryCeph(ctx, "osd", "getcrushmap", "--out-file", file); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	text, err := sys.Output(ctx, "crushtool", "--decompile", file)
	if errors.Is(err, sys.ErrNoProgram) {
		return "", model.Errorf(model.ErrUnavailable,
			"crushtool is not installed on this node: run `sauh ceph install`")
	} else if err != nil {
		return "", fmt.Errorf("decompile the CRUSH map: %w", err)
	}
	return string(text), nil
}

// recentEntries is how many log entries a node without a monitor asks for. Monitors may keep fewer.
const recentEntries = "1000"

// CephLog implements api.CephMaintenance.
func (c *Service) CephLog(ctx context.Context, q ceph.LogQuery) (ceph.LogPage, error) {
	// Read the log file only if a monitor runs here: that of a stopped or destroyed monitor is out of date.
	if slices.ContainsFunc(c.Supervisor.States(ctx), func(s daemons.State) bool {
		return s.Kind == "mon" && s.PID != 0
	}) {
		if f, err := os.Open(ceph.LogFile); err == nil {
			defer f.Close()
			return ceph.ReadLog(f, q)
		}
	}
	output, err := c.QueryCeph(ctx, "log", "last", recentEntries, "debug", "cluster")
	if err != nil {
		return ceph.LogPage{}, err
	}
	text, err := ceph.FormatLog(output)
	if err != nil {
		return ceph.LogPage{}, err
	}
	return ceph.ReadLog(strings.NewReader(text), q)
}
