package quickstart

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/provision"
)

const (
	// The ID of a probe guest (the lab's test guest) is also the last byte of its address; the lab itself has .254.
	firstGuestID, lastGuestID model.VMID = 100, 253
)

func guestAddress(id model.VMID) string { return "10.10.1." + id.String() }

func (s *setup) guestName() string { return "probe-" + s.backend.Name }

// addGuest returns when the back end's probe guest runs under HA, can fail over and responds.
func (s *setup) addGuest(ctx context.Context) error {
	s.progress("starting the HA guest %s", s.guestName())
	if err := s.ensure(ctx, "create the guest", firstNode(), s.createGuest); err != nil {
		return err
	}
	if !s.backend.Replicated {
		return s.runUnderHA(ctx, "the guest", &s.guest)
	}
	if err := s.ensure(ctx, "replicate the guest", firstNode(), s.replicateGuest); err != nil {
		return err
	}
	if err := s.runUnderHA(ctx, "the guest", &s.guest); err != nil {
		return err
	}
	// A start leaves a synchronous replica stale until it has resynced.
	return s.ensure(ctx, "sync the guest's replica", firstNode(), func(ctx context.Context, c *client.Client) error {
		if err := s.readJobs(ctx, c); err != nil {
			return err
		}
		return checkReplicas(s.jobs, s.node(s.guest.Node).BootID)
	})
}

// runUnderHA returns when a guest runs under HA and responds. It keeps g up to date.
func (s *setup) runUnderHA(ctx context.Context, what string, g *model.Guest) error {
	start := func(ctx context.Context, c *client.Client) error { return s.startGuest(ctx, c, g) }
	if err := s.ensure(ctx, "start "+what, firstNode(), start); err != nil {
		return err
	}
	return s.retry(ctx, "reach "+what, func(ctx context.Context) error {
		address := guestAddress(g.VMID)
		if s.lab.Exec(ctx, lab.SupervisorName, "ping", "-c1", "-W1", address).Run() != nil {
			return fmt.Errorf("%s does not respond to ping", address)
		}
		return nil
	})
}

// chooseGuest returns the ID of a probe guest, from first on, and whether it exists. recorded is the ID from an earlier
// run, or 0; the user may have given it to another guest since. A locked guest may still be being created and have no
// name.
func chooseGuest(
	guests []model.Guest, recorded, first model.VMID, name string,
) (id model.VMID, exists bool, err error) {
	used := map[model.VMID]bool{}
	for _, g := range guests {
		if g.VMID == recorded && (g.Name == name || g.Name == "" && g.Lock != "") {
			return g.VMID, true, nil
		}
		used[g.VMID] = true
	}
	for id := first; id <= lastGuestID; id++ {
		if !used[id] {
			return id, false, nil
		}
	}
	return 0, false, fmt.Errorf("all guest IDs from %d to %d are in use: destroy one", first, lastGuestID)
}

// findGuest is chooseGuest for the cluster's guests.
func findGuest(
	ctx context.Context, c *client.Client, recorded, first model.VMID, name string,
) (id model.VMID, exists bool, err error) {
	guests, err := c.Guests(ctx)
	if err != nil {
		return 0, false, err
	}
	if slices.ContainsFunc(guests, func(g model.Guest) bool { return g.VMID == recorded && g.Status == "unknown" }) {
		return 0, false, fmt.Errorf("the status of guest %d is unknown", recorded)
	}
	if id, exists, err = chooseGuest(guests, recorded, first, name); err != nil {
		return 0, false, permanentError{err}
	}
	return id, exists, nil
}

// readUnlocked fails while the guest is locked, as it is during its creation.
func readUnlocked(ctx context.Context, c *client.Client, id model.VMID) (model.Guest, error) {
	g, err := c.Guest(ctx, id)
	if err == nil && g.Lock != "" {
		err = fmt.Errorf("guest %d is locked (%s)", id, g.Lock)
	}
	return g, err
}

func (s *setup) createGuest(ctx context.Context, c *client.Client) error {
	id, exists, err := findGuest(ctx, c, s.state.Guests[s.backend.Name], firstGuestID, s.guestName())
	if err != nil {
		return err
	}
	source := s.guestName() + ".raw"
	if !exists {
		s.state.Guests[s.backend.Name] = id
		if err := s.saveState(); err != nil {
			return permanentError{err}
		}
		if err := s.importGuest(ctx, c, id, source); err != nil {
			return err
		}
	}
	if s.guest, err = readUnlocked(ctx, c, id); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(s.lab.NAS(), source))
}

// importGuest creates the guest from a copy of the probe image, which it writes to source in the shared directory.
func (s *setup) importGuest(ctx context.Context, c *client.Client, id model.VMID, source string) error {
	file := filepath.Join(s.lab.NAS(), source)
	config := image.Config{
		IP:       netip.MustParsePrefix(guestAddress(id) + "/24"),
		Gateway:  netip.MustParseAddr(lab.SupervisorAddress),
		Hostname: s.guestName(),
	}
	if err := errors.Join(os.RemoveAll(file), image.Copy(file, s.image), image.Personalize(file, config)); err != nil {
		return permanentError{err}
	}
	disk := fmt.Sprintf("%s:0,format=%s,import-from=%s/%s", s.backend.Storage, s.backend.Format, provision.NAS, source)
	task, err := c.CreateGuest(ctx, firstNode(), api.CreateGuestRequest{
		VMID: id, Start: true, Params: map[string]string{
			"name": s.guestName(), "memory": "256", "virtio0": disk, "net0": "virtio,bridge=vmbr0",
			"serial0": "socket", "vga": "serial0",
			"ipconfig0": fmt.Sprintf("ip=%s/24", guestAddress(id)), // the address in its image, for the guest list
		},
	})
	if err != nil {
		return err
	}
	return c.WaitTask(ctx, task, nil, nil)
}

// startGuest makes a guest an HA resource in the state "started" and succeeds when it runs.
func (s *setup) startGuest(ctx context.Context, c *client.Client, g *model.Guest) error {
	sid := g.Kind().SID(g.VMID)
	st, err := c.HAStatus(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(st.Services, func(r api.HAResource) bool { return r.SID == sid })
	if i < 0 {
		return cmp.Or(c.HAAdd(ctx, api.HAResource{SID: sid, State: "started"}), errors.New("it was just added to HA"))
	}
	resource := st.Services[i]
	if resource.State != "started" {
		if err := c.HASet(ctx, sid, api.Edit{Set: map[string]string{"state": "started"}}); err != nil {
			return err
		}
	}
	if resource.Status == "error" {
		return permanentError{fmt.Errorf("HA has given up on %s (%s): fix the cause and reset it with `%s`",
			sid, resource.Reason, s.command("exec %s -- sauh ha set %s --state disabled", firstNode(), sid))}
	}
	now, err := c.Guest(ctx, g.VMID)
	if err != nil {
		return err
	}
	if *g = now; resource.Status != "started" || g.Status != "running" {
		return fmt.Errorf("it is %s, and its HA status is %s %s", g.Status, resource.Status, resource.Reason)
	}
	s.target = migrationTarget(st.Nodes, s.guest.Node, s.jobs)
	return nil
}

// migrationTarget returns a node other than home. It prefers one that is not in maintenance, and among those the target
// of a replication job.
func migrationTarget(nodes []api.HANodeStatus, home string, jobs []api.Replication) (target string) {
	best := -1
	for _, n := range nodes {
		rank := 0
		if n.Mode == "" {
			rank += 2
		}
		if slices.ContainsFunc(jobs, func(j api.Replication) bool { return j.Target == n.Node }) {
			rank++
		}
		if n.Node != home && rank > best {
			target, best = n.Node, rank
		}
	}
	return target
}
