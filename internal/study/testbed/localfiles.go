package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
)

// The local storage of a LocalFilesGuest, which is a directory on each node.
const (
	localFilesStorage = "everyday"
	localFilesDir     = "/var/lib/everyday"
	// hookLog gets a line for each call of the hook script, on the node where it runs. It is outside the storage,
	// whose directory a node creates only at its first use.
	hookLog = "/var/lib/everyday-hook.log"
	// firstLocalFilesID is above the IDs of the study's other guests and their clones.
	firstLocalFilesID = 900
)

// LocalFilesGuest is an HA-managed guest in the lab that refers to node-local files, as guests in everyday use do: an
// unused disk, a hook script and a CD image. HA must recover it anyway. It has no operating system, and no probe
// watches it.
type LocalFilesGuest struct {
	ID      model.VMID
	testbed *Testbed
	home    string
}

// AddLocalFilesGuest starts a LocalFilesGuest on a node, with its boot disk on the same storage as the guest beside.
func (b *Testbed) AddLocalFilesGuest(ctx context.Context, node string, beside *Guest) (*LocalFilesGuest, error) {
	g := &LocalFilesGuest{ID: firstLocalFilesID + b.localFilesGuestCount, testbed: b, home: node}
	b.localFilesGuestCount++
	if err := g.create(ctx, beside.volume.id); err != nil {
		return nil, fmt.Errorf("create guest %s with local files on %s: %w", g.ID, node, err)
	}
	_, err := g.awaitStarted(ctx, node, "")
	return g, err
}

func (g *LocalFilesGuest) create(ctx context.Context, shared string) error {
	b, c := g.testbed, g.testbed.API(g.home)
	if g.ID == firstLocalFilesID {
		params := map[string]string{"type": "dir", "path": localFilesDir, "content": "images,iso,snippets"}
		if err := c.AddStorage(ctx, localFilesStorage, params); err != nil {
			return err
		}
	}
	// The names are new, so that no other node has such files from an earlier fault.
	const files = `mkdir -p "$1/snippets" "$1/template/iso" && truncate -s 1M "$1/template/iso/$2.iso" &&
		printf '#!/bin/sh\necho "$1 $2" >>%s\n' "$3" >"$1/snippets/$2.sh" && chmod +x "$1/snippets/$2.sh"`
	if err := b.lab.run(ctx, g.home, "sh", "-c", files, "sh", localFilesDir, g.ID.String(), hookLog); err != nil {
		return err
	}
	err := b.Task(ctx, g.home, func(c *client.Client) (string, error) {
		return c.CreateGuest(ctx, g.home, api.CreateGuestRequest{VMID: g.ID, Params: map[string]string{
			"name": b.resourceName(), "description": description, "memory": "64", "boot": "order=virtio0",
			"virtio0": shared + ":0.01", "virtio1": localFilesStorage + ":0.01",
			"ide2":       fmt.Sprintf("%s:iso/%s.iso,media=cdrom", localFilesStorage, g.ID),
			"hookscript": fmt.Sprintf("%s:snippets/%s.sh", localFilesStorage, g.ID),
		}})
	})
	if err == nil { // the disk stays as unused0
		err = c.SetGuestConfig(ctx, g.home, g.ID, nil, []string{"virtio1"}, "")
	}
	if err != nil {
		return err
	}
	return Await(ctx, "HA to accept it", stepTimeout, func(ctx context.Context) error { // the node's cache may lag
		conf, err := c.StoredConfig(ctx, g.home, g.ID)
		if conf.Values["unused0"] == "" {
			return cmp.Or(err, errors.New("it has no unused disk"))
		}
		return c.HAAdd(ctx, api.HAResource{SID: model.VM.SID(g.ID), State: "started"})
	})
}

// AwaitRecovery waits until the guest runs on another node, and its hook script has run there. It returns that node.
func (g *LocalFilesGuest) AwaitRecovery(ctx context.Context) (string, error) {
	return g.awaitStarted(ctx, g.testbed.Others(g.home)[0], g.home)
}

// awaitStarted polls the node observer until the guest and its hook script have been started on a node other than
// failed.
func (g *LocalFilesGuest) awaitStarted(ctx context.Context, observer, failed string) (node string, err error) {
	c, what := g.testbed.API(observer), fmt.Sprintf("the start of guest %s, which has local files", g.ID)
	err = Await(ctx, what, stepTimeout, func(ctx context.Context) error {
		st, err := c.HAStatus(ctx)
		i := slices.IndexFunc(st.Services, func(r api.HAResource) bool { return r.SID == model.VM.SID(g.ID) })
		if i < 0 {
			return cmp.Or(err, errors.New("it is not an HA resource"))
		}
		row, err := c.Guest(ctx, g.ID)
		if r := st.Services[i]; r.Status != "started" || row.Status != "running" || row.Node == failed {
			return cmp.Or(err, fmt.Errorf("it is %s on %s, and its HA status is %s %s",
				row.Status, row.Node, r.Status, r.Reason))
		}
		node = row.Node
		calls, _ := os.ReadFile(g.testbed.lab.path(node, hookLog)) // there may be none yet
		if want := fmt.Sprintf("%s pre-start\n%[1]s post-start\n", g.ID); !strings.Contains(string(calls), want) {
			return fmt.Errorf("it runs on %s, but its hook script has not run there", node)
		}
		return nil
	})
	return node, err
}

// Remove destroys the guest. Its node must have returned.
func (g *LocalFilesGuest) Remove(ctx context.Context) error {
	return g.testbed.destroy(ctx, g.ID, volume{})
}
