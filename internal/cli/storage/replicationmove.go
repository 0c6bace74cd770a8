package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// restoreTimeout bounds the request that hands a guest back to HA, which must also run after an interrupt.
const restoreTimeout = 30 * time.Second

// moveAndReplicate moves a guest's disks from shared storages to a local one, and creates its job.
//
// The server refuses a job without local disks, and local disks for an HA resource without a job. So HA ignores the
// guest in between, which keeps its options and rules.
func moveAndReplicate(
	ctx context.Context, env *command.Env, c *client.Client, id, to string, values map[string]string,
) (err error) {
	section := pveconf.Section{Type: "local", ID: id}
	for key, value := range values {
		if key != "comment" { // the server encodes it
			section = section.With(key, value)
		}
	}
	if values["mode"] == "" && values["schedule"] == "" && values["max-loss"] == "" {
		section = section.With("mode", pveconf.ModeSync)
	}
	job, err := pveconf.ReplicationFromSection(section) // a mistake in an option must not cost a disk move
	if err != nil {
		return err
	}
	g, err := c.Guest(ctx, job.Guest)
	if err != nil {
		return err
	}
	disks, err := disksToMove(ctx, c, g, job, to)
	if err != nil {
		return err
	}
	if len(disks) == 0 {
		return c.AddReplication(ctx, id, values)
	}
	restore, err := ignoreInHA(ctx, env, c, g.Kind().SID(g.VMID))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, restore()) }()
	for _, key := range disks {
		if err := moveDisk(ctx, env, c, g, api.MoveDiskRequest{Disk: key, Storage: to}); err != nil {
			return unreplicated(err, key != disks[0], g, to)
		}
		env.Say("disk %s moved to storage %s; its old volume is kept as an unused disk", key, to)
	}
	return unreplicated(c.AddReplication(ctx, id, values), true, g, to)
}

// moveDisk retries a refusal for a moment, because the guest's node may not have seen the new HA state yet.
func moveDisk(ctx context.Context, env *command.Env, c *client.Client, g model.Guest, r api.MoveDiskRequest) error {
	const attempts, interval = 5, 200 * time.Millisecond
	for attempt := 1; ; attempt++ {
		upid, err := c.For(g.Kind()).MoveDisk(ctx, g.Node, g.VMID, r)
		if err == nil {
			return env.WaitTask(ctx, c, upid, "move of "+r.Disk, nil)
		}
		if attempt == attempts || !errors.Is(err, model.ErrInvalid) {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(interval):
		}
	}
}

// unreplicated adds the consequence to an error that occurred after a disk had moved.
func unreplicated(err error, moved bool, g model.Guest, to string) error {
	if err == nil || !moved {
		return err
	}
	return fmt.Errorf("%w; guest %s now has disks on storage %s without a replica, and cannot fail over: run the "+
		"command again, or move them back with '%s disk move'", err, g.VMID, to, g.Kind().Command())
}

// disksToMove returns the keys of the guest's disks on shared storages, if the job could replicate them on storage to.
func disksToMove(
	ctx context.Context, c *client.Client, g model.Guest, job pveconf.Replication, to string,
) ([]string, error) {
	types := pveconf.ReplicatingTypes(pveconf.ReplicatesVMs)
	switch {
	case job.Target == g.Node:
		return nil, fmt.Errorf("guest %s is already on node %s; specify another node", g.VMID, g.Node)
	case job.Synchronous:
		types = pveconf.ReplicatingTypes(pveconf.ReplicatesSynchronously)
	case g.Kind() == model.CT:
		types = pveconf.ReplicatingTypes(pveconf.ReplicatesAll)
	}
	var storages []api.StorageInfo
	for _, node := range []string{job.Target, g.Node} {
		var err error
		if storages, err = c.Storages(ctx, node); err != nil {
			return nil, err
		}
		switch s, err := storageIn(storages, to); {
		case err != nil:
			return nil, err
		case s.Shared || !slices.Contains(types, s.Type):
			return nil, fmt.Errorf("storage %s cannot be replicated by this job; choose a local storage of type %s",
				to, strings.Join(types, " or "))
		case !s.Active:
			return nil, fmt.Errorf("nothing was moved because node %s cannot use storage %s: %s", node, to, s.Reason)
		}
	}
	conf, err := c.For(g.Kind()).StoredConfig(ctx, g.Node, g.VMID)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(sortedNames(conf.Values), func(key string) bool {
		volume, medium := volumeOf(key, conf.Values[key])
		name, _, _ := strings.Cut(volume, ":")
		from, _ := storageIn(storages, name) // an unknown storage is not shared
		excluded := slices.Contains(strings.Split(conf.Values[key], ","), "replicate=0")
		return !from.Shared || medium || excluded || strings.HasPrefix(key, "unused")
	}), nil
}

// ignoreInHA sets an HA resource to ignored until restore is called. It does nothing for other guests.
func ignoreInHA(ctx context.Context, env *command.Env, c *client.Client, sid string) (restore func() error, err error) {
	all, err := c.HAResources(ctx)
	if err != nil && !errors.Is(err, model.ErrForbidden) { // the server refuses the move if that matters
		return nil, err
	}
	i := slices.IndexFunc(all, func(r api.HAResource) bool { return r.SID == sid })
	if i < 0 || all[i].State == string(pveconf.HAIgnored) {
		return func() error { return nil }, nil
	}
	set := func(ctx context.Context, state string) error {
		return c.HASet(ctx, sid, api.Edit{Set: map[string]string{"state": state}})
	}
	state := cmp.Or(all[i].State, string(pveconf.HAStarted))
	remedy := fmt.Sprintf("run 'sauh ha set %s --state %s'", sid, state)
	if err := set(ctx, string(pveconf.HAIgnored)); err != nil {
		return nil, err
	}
	env.Say("HA ignores %s while its disks move; if this command is killed, %s", sid, remedy)
	return func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restoreTimeout)
		defer cancel()
		if err := set(ctx, state); err != nil {
			return fmt.Errorf("HA still ignores %s: %w; %s", sid, err, remedy)
		}
		env.Say("HA manages %s again", sid)
		return nil
	}, nil
}
