//go:build lab

package labtest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestContainerIsManagedThroughTheAPIOfAnotherNode(t *testing.T) {
	r := open(t)
	c := r.ProbeContainer(160, "n1", nil)
	c.streamsWork()
	c.userNeedsRootForTheNode()

	r.Eventually("the metrics have the container's type", waitTimeout, func() error {
		const want = `sauh_guest_info{name="probe160",type="lxc",vmid="160"} 1`
		if got := r.Shell("n1",
			"curl -s --unix-socket /run/sauh/api.sock http://localhost/metrics"); !strings.Contains(got, want) {
			return errors.New("missing: " + want)
		}
		return nil
	})
	c.task(func(ctx context.Context, cl *client.Client) (string, error) {
		upid, err := cl.Call(ctx, "POST", "/nodes/n1/migrateall", map[string][]string{"target": {"n2"}})
		return strings.Trim(string(upid), `"`), err
	})
	c.node = "n2"
	c.MustBe("running", "n2", waitTimeout)
	c.task(func(ctx context.Context, cl *client.Client) (string, error) {
		return cl.For(model.CT).Destroy(ctx, c.node, c.id, api.DestroyRequest{Force: true})
	})
	c.MustLeaveNothing()
	if _, err := c.client().Guest(r.ctx(waitTimeout), c.id); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("after a forced destroy: %v", err)
	}
}

func (c *probeContainer) streamsWork() {
	r, t := c.r, c.r.t
	content := bytes.Repeat([]byte("\x00\xff0123456789\r\n"), 1<<19)
	var out bytes.Buffer
	status, err := c.client().Exec(r.ctx(waitTimeout), c.node, c.id, api.ExecRequest{
		Command: []string{"cat"}, Stdin: bytes.NewReader(content), Stdout: &out,
	})
	if status != 0 || err != nil || !bytes.Equal(out.Bytes(), content) {
		t.Errorf("cat: status %d, %v, %d of %d bytes", status, err, out.Len(), len(content))
	}

	idle, keyboard := io.Pipe()
	defer keyboard.Close()
	status, err = c.client().Exec(r.ctx(waitTimeout), c.node, c.id, api.ExecRequest{
		Command: []string{"false"}, Stdin: idle,
	})
	if status != 1 || err != nil {
		t.Errorf("a command whose input stays open: status %d, %v", status, err)
	}

	ctx, cancel := context.WithCancel(r.ctx(waitTimeout))
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := c.client().Exec(ctx, c.node, c.id, api.ExecRequest{Command: []string{"sleep", "4711"}})
		done <- err
	}()
	await := func(what, script string) {
		r.Eventually(what, waitTimeout, func() error {
			_, err := c.TrySh(script)
			return err
		})
	}
	await("the command is running", "ps | grep -q 'sleep 471[1]'")
	cancel()
	<-done
	await("the command exits when its client does", "! ps | grep -q 'sleep 471[1]'")

	file := api.ContainerFile{Path: "/root/file", Mode: 0o600}
	testutil.Must(t, c.client().Push(r.ctx(waitTimeout), c.node, c.id, file, bytes.NewReader(content)))
	broken := io.MultiReader(bytes.NewReader(content[:1<<20]), iotest.ErrReader(io.ErrNoProgress))
	if err := c.client().Push(r.ctx(waitTimeout), c.node, c.id, file, broken); !errors.Is(err, io.ErrNoProgress) {
		t.Errorf("an interrupted push: %v", err)
	}
	pulled := testutil.Value(c.client().Pull(r.ctx(waitTimeout), c.node, c.id, file.Path))(t)
	defer pulled.Close()
	if got, err := io.ReadAll(pulled); err != nil || !bytes.Equal(got, content) {
		t.Errorf("after an interrupted push, the file has %d of %d bytes: %v", len(got), len(content), err)
	}
}

func (c *probeContainer) userNeedsRootForTheNode() {
	r := c.r
	created := strings.Fields(r.Must("n1", "user add joe@pve").out)
	r.Must("n1", "acl add / joe@pve PVEAdmin")
	joe := r.newSession("n3")
	r.Eventually("joe can log in", waitTimeout, func() error { return joe.login("joe@pve", created[len(created)-1]) })
	const refused = "403 Permission check failed (only root@pam"
	create := "POST /nodes/n1/lxc vmid=161&rootfs=nas:0.25&ostemplate=" + r.probeTemplateVolume()
	joe.mustGet(create+"&unprivileged=0", refused)
	joe.mustGet("PUT "+c.path()+"/config mp0=/srv,mp=/srv", refused)
	joe.mustGet("PUT "+c.path()+"/config memory=96&features=nesting=1", "200 OK")
	joe.mustGet("POST "+c.path()+"/termproxy", "200 OK")
	joe.mustGet("GET /nodes/n1/qemu/160/config",
		"500 Configuration file 'nodes/n1/qemu-server/160.conf' does not exist")
}
