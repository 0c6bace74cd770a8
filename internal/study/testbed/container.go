package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/storage"
)

func (b *Testbed) createContainer(ctx context.Context, g *Guest) (err error) {
	v := g.volume
	if b.lab != nil {
		if err := b.lab.allowContainers(ctx, v); err != nil {
			return err
		}
	}
	template, err := image.Template(ctx, b.imageOptions())
	if err != nil {
		return err
	}
	info, err := os.Stat(template)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.removeUploads(context.WithoutCancel(ctx), g.home, v.templateStorage)) }()
	source, err := b.upload(ctx, g.home, v.templateStorage, template,
		b.uploadFile(storage.Template, "probe.tar.gz", info.Size()))
	if err != nil {
		return err
	}
	nic := fmt.Sprintf("name=eth0,hwaddr=%s,ip=%s,%s", g.mac(), g.address, g.network)
	if g.gateway.IsValid() {
		nic += ",gw=" + g.gateway.String()
	}
	request := api.CreateGuestRequest{
		VMID: g.ID, Start: true, Container: &api.ContainerSource{Template: source}, Params: map[string]string{
			"hostname": b.resourceName(), "memory": strconv.Itoa(g.spec.MemoryMiB), "unprivileged": "1", "net0": nic,
			"rootfs": v.id + ":1", "description": description,
		},
	}
	// Ignore cancellation until the task ends; otherwise it would create the container after the cleanup.
	ctx = context.WithoutCancel(ctx)
	err = b.Task(ctx, g.home, func(c *client.Client) (string, error) {
		return c.For(model.CT).CreateGuest(ctx, g.home, request)
	})
	return err
}

// allowContainers returns when every node accepts containers on the volume's storage.
func (l *Lab) allowContainers(ctx context.Context, v volume) error {
	return Await(ctx, "storage "+v.id+" to accept containers", stepTimeout, func(ctx context.Context) error {
		for _, n := range l.testbed.Nodes() {
			if err := provision.AllowContainers(ctx, l.api(n), v.id); err != nil {
				return err
			}
		}
		return nil
	})
}

// findLXC records the first of the study's two nodes that cannot run containers.
func (c *Cluster) findLXC(ctx context.Context) error {
	for _, n := range []string{c.home, c.away} {
		info, err := c.api(n).NodeInfo(ctx, client.LocalNode)
		if err != nil {
			return err
		}
		if info.LXC == "" && c.withoutLXC == "" {
			c.withoutLXC = n
		}
	}
	return nil
}

// checkContainers returns an error if the cluster cannot run the probe container (the built-in test container) on a
// storage.
func (c *Cluster) checkContainers(name string) error {
	i := slices.IndexFunc(c.volumes, func(v volume) bool { return v.Name == name })
	switch {
	case c.withoutLXC != "":
		return fmt.Errorf("node %s cannot run containers: install LXC there", c.withoutLXC)
	case i < 0 || !c.volumes[i].allowsContainers:
		return fmt.Errorf("storage %s does not hold containers: add the content type %s with `sauh storage set`",
			name, storage.RootDir)
	case c.volumes[i].templateStorage == "":
		return fmt.Errorf(
			"no storage on %s accepts container templates: add the content type %s to a directory storage",
			c.home, storage.Template,
		)
	}
	return nil
}

// StartContainer starts a stopped container that HA does not manage, and does not wait for its response.
func (b *Testbed) StartContainer(ctx context.Context, g *Guest) error {
	return b.power(ctx, g, "start")
}

// StopContainer shuts down a running container that HA does not manage.
func (b *Testbed) StopContainer(ctx context.Context, g *Guest) error {
	return b.power(ctx, g, "shutdown")
}

func (b *Testbed) power(ctx context.Context, g *Guest, verb string) error {
	node, err := b.Owner(ctx, g)
	if err == nil {
		err = b.powerAction(ctx, node, g, verb)
	}
	return err
}

func (b *Testbed) powerAction(ctx context.Context, node string, g *Guest, verb string) error {
	err := b.Task(ctx, node, func(c *client.Client) (string, error) {
		return c.For(g.kind()).PowerAction(ctx, node, g.ID, verb, api.PowerRequest{})
	})
	if err != nil {
		return fmt.Errorf("%s %s: %w", verb, g.Name(), err)
	}
	return nil
}

// WithContainer starts a stopped container on the lab's shared directory, calls f with the time from the request to
// its first reply, and stops it again. With bare set, lxc-start runs its root file system without Sauh.
func (b *Testbed) WithContainer(ctx context.Context, g *Guest, bare bool, f func(start time.Duration) error) error {
	node, err := b.Owner(ctx, g)
	if err != nil {
		return err
	}
	// ARP retries an unanswered address once per second, which would round the time up to that.
	release, err := b.lab.pinNeighbor(ctx, g)
	if err != nil {
		return err
	}
	defer release()
	start := func() error { return b.powerAction(ctx, node, g, "start") }
	stop := func() error { return b.powerAction(ctx, node, g, "shutdown") }
	if bare {
		disk := filepath.Join(provision.NAS, "images", g.ID.String(), "vm-"+g.ID.String()+"-disk-0.raw")
		if start, stop, err = b.lab.prepareBare(ctx, node, disk, g.mac()); err != nil {
			return err
		}
	}
	begin := b.Now()
	var reply time.Duration
	if err = start(); err == nil {
		reply, err = g.awaitReply(ctx, begin, requestTimeout)
	}
	if err == nil {
		err = f(reply - begin)
	}
	return errors.Join(err, stop())
}
