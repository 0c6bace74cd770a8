package server_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/api/execstream"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// containerOnN2 returns two nodes and a client of n1, whose user has a role on all guests and storages. n2 has
// container 200.
func containerOnN2(t *testing.T, role string, opts server.Options) (*consoleFixture, *client.Client) {
	t.Helper()
	c := openConsoles(t, opts)
	c.n2.BootContainer()
	c.setRole(role)
	c.front.Client().Transport.(*http.Transport).ExpectContinueTimeout = time.Minute // the CLI's client has one too
	return c, client.New(client.Options{
		URL: c.front.URL, Transport: c.front.Client().Transport, Header: client.TokenHeader("eve@pve!all", tokenSecret),
	})
}

// setRole changes eve's role.
func (c *consoleFixture) setRole(role string) {
	config, _ := access.Parse([]byte(consoleUsers + "acl:1:/:eve@pve:" + role + ":\n"))
	c.n1.ChangeUsers(func(b *access.Database) { b.ACL = config.ACL })
}

// writeNotifier is a writer that reports its first write.
type writeNotifier func()

func (s writeNotifier) Write(p []byte) (int, error) {
	s()
	return len(p), nil
}

// endlessInput is input that never ends.
type endlessInput struct{}

func (endlessInput) Read(p []byte) (int, error) { return len(p), nil }

func TestExecCarriesStreamsAndStatusThroughAnotherNode(t *testing.T) {
	_, api1 := containerOnN2(t, "PVEVMAdmin", server.Options{})
	long := strings.Repeat("0123456789", 2*execstream.Window*execstream.MaxMessage/30)
	resize := make(chan api.TerminalSize, 1)
	resize <- api.TerminalSize{Columns: 132, Rows: 50}
	for _, c := range []struct {
		request        api.ExecRequest
		stdout, stderr string
		status         int
	}{
		{request: api.ExecRequest{Command: []string{"cat"}, Stdin: strings.NewReader(long)}, stdout: long},
		{request: api.ExecRequest{Command: []string{"cat"}}},
		{
			request: api.ExecRequest{Command: []string{"exit", "3"}, Stdin: endlessInput{}},
			stderr:  "exiting with 3\n", status: 3,
		},
		{
			request: api.ExecRequest{
				Command: []string{"size"}, Terminal: &api.TerminalSize{Columns: 80, Rows: 24}, Resize: resize,
			},
			stdout: "{80 24} {132 50}\n",
		},
	} {
		var stdout, stderr bytes.Buffer
		c.request.Stdout, c.request.Stderr = &stdout, &stderr
		status, err := api1.Exec(t.Context(), "n2", 200, c.request)
		if err != nil || status != c.status || stdout.String() != c.stdout || stderr.String() != c.stderr {
			t.Errorf("%q: status %d, %v, stdout %.40q, stderr %q", c.request.Command, status, err, &stdout, &stderr)
		}
	}
}

func TestExecReportsWhyItCannotRun(t *testing.T) {
	c, api1 := containerOnN2(t, "PVEVMUser", server.Options{})
	exec := func(id model.VMID, stdin io.Reader) error {
		_, err := api1.Exec(t.Context(), "n2", id, api.ExecRequest{Stdin: stdin})
		return err
	}
	testutil.WantError(t, exec(200, nil), model.ErrForbidden,
		"Permission check failed (/vms/200, VM.GuestAgent.Unrestricted)")
	c.setRole(access.Administrator)
	testutil.WantError(t, exec(201, nil), model.ErrNotFound,
		"Configuration file 'nodes/n2/lxc/201.conf' does not exist")
	testutil.WantError(t, exec(200, iotest.ErrReader(io.ErrNoProgress)), io.ErrNoProgress,
		"read the command's input: "+io.ErrNoProgress.Error())
	c.n2.Stop(200)
	testutil.WantError(t, exec(200, nil), model.ErrInvalid,
		"container 200 is not running; start it with `sauh ct start 200`")
	c.n2.Put(model.CT.ConfigKey("n2", 200), "unprivileged: 0\n")
	testutil.WantError(t, exec(200, nil), model.ErrForbidden,
		"Permission check failed (only root@pam can run commands in or copy files of privileged container 200)")
}

func TestTheShellConsoleOfAPrivilegedContainerIsForRootOnly(t *testing.T) {
	c, api1 := containerOnN2(t, access.Administrator, server.Options{})
	c.n2.Put(model.CT.ConfigKey("n2", 200), "cmode: shell\nunprivileged: 0\n")
	_, err := api1.For(model.CT).Console(t.Context(), "n2", 200)
	testutil.WantErrorWith(t, err, model.ErrForbidden, "privileged container 200")
}

func TestExecWithUnreadStdinEndsOnDisconnectOrRevocation(t *testing.T) {
	for _, revoke := range []bool{false, true} {
		c, api1 := containerOnN2(t, "PVEVMAdmin", server.ConsoleCheckInterval(20*time.Millisecond))
		ctx, cancel := context.WithCancel(t.Context())
		end, want := writeNotifier(cancel), "context canceled"
		if revoke {
			end, want = func() { c.setRole("PVEVMUser") }, "the node ended the command: Permission check failed"
		}
		_, err := api1.Exec(ctx, "n2", 200,
			api.ExecRequest{Command: []string{"sleep"}, Stdin: endlessInput{}, Stdout: end})
		cancel()
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
		testutil.Eventually(t, "the command is killed", func() bool {
			return slices.Contains(c.n2.Calls(), "Containers.Killed 200")
		})
	}
}

func TestFilesAreCopiedThroughAnotherNode(t *testing.T) {
	c, api1 := containerOnN2(t, "PVEVMAdmin", server.Options{})
	file := api.ContainerFile{Path: "/a b&c;d", Mode: 0o640, User: "www", Group: "33"}
	content := strings.Repeat("\x00\xff", 1<<19) // more than the body of other requests
	pull := func(path string) (string, error) {
		r, err := api1.Pull(t.Context(), "n2", 200, path)
		if err != nil {
			return "", err
		}
		defer r.Close()
		b, err := io.ReadAll(r)
		return string(b), err
	}
	testutil.Must(t, api1.Push(t.Context(), "n2", 200, file, strings.NewReader(content)))
	broken := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrNoProgress))
	testutil.WantError(t, api1.Push(t.Context(), "n2", 200, file, broken), io.ErrNoProgress,
		"read the content of /a b&c;d: "+io.ErrNoProgress.Error())
	if got, err := pull(file.Path); err != nil || got != content {
		t.Errorf("pulled %d bytes, %v", len(got), err)
	}
	want := []string{`Containers.Push 200 /a b&c;d of 1048576 bytes, mode 640 user "www" group "33"`}
	if got := c.n2.Calls(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	_, err := pull("/none")
	testutil.WantError(t, err, model.ErrNotFound, "open /none: no such file or directory")
	testutil.WantError(t, api1.Push(t.Context(), "n2", 201, file, endlessInput{}), model.ErrNotFound,
		"Configuration file 'nodes/n2/lxc/201.conf' does not exist")
	c.n2.Fail("Containers.Read", errors.New("input/output error"))
	if _, err := pull(file.Path); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a file that could not be read to its end gave %v", err)
	}
}

func TestAContainersSecretsAreNotLogged(t *testing.T) {
	c, api1 := containerOnN2(t, access.Administrator, server.Options{})
	_, err := api1.CreateGuest(t.Context(), "n2", api.CreateGuestRequest{
		VMID: 300, Params: map[string]string{"env": "A=hunter2", "entrypoint": "/app hunter2"},
		Container: &api.ContainerSource{Template: "nas:vztmpl/d.tar", Password: "hunter2", SSHKeys: "hunter2"},
	})
	testutil.Must(t, err)
	_, err = api1.Exec(t.Context(), "n2", 200, api.ExecRequest{Command: []string{"echo", "hunter2"}})
	testutil.Must(t, err)
	for _, want := range []string{"with.hidden=entrypoint,env,password,ssh-public-keys", "/lxc/200/exec result=OK"} {
		if line := <-c.log; !strings.Contains(line, want) || strings.Contains(line, "hunter2") {
			t.Errorf("the log has %s", line)
		}
	}
}

func TestContainerConsoleWorksAsTerminalAndVNC(t *testing.T) {
	c, api1 := containerOnN2(t, "PVEVMUser", server.Options{})
	open := func(proxy string) (io.ReadWriter, map[string]any) {
		r := doRequest(t, c.front, "POST /nodes/n2/lxc/200/"+proxy, as("eve"))
		if r.status != "200 OK" {
			t.Fatal(r.status)
		}
		ws, status := c.dial(strings.Replace(address("200", r.data), "qemu", "lxc", 1), as("eve"))
		if ws == nil {
			t.Fatal(status)
		}
		return websocket.NetConn(t.Context(), ws, websocket.MessageBinary), r.data
	}
	conn, data := open("termproxy")
	_, _ = io.WriteString(conn, "eve@pve!all:"+data["ticket"].(string)+"\n1:100:30:0:2:hi")
	expectRead(t, conn, "OKhi")
	if calls := c.n2.Calls(); !slices.Equal(calls, []string{"Resize 100 30"}) {
		t.Errorf("got %q", calls)
	}

	conn, data = open("vncproxy websocket=1&width=320&height=160")
	logIn(t, conn, data["password"].(string))
	expectRead(t, conn, "\x00\x00\x00\x00")
	_, _ = io.WriteString(conn, "\x01")
	expectRead(t, conn, "\x01\x40\x00\xa0")

	raw, err := api1.For(model.CT).Console(t.Context(), "n2", 200)
	testutil.Must(t, err)
	defer raw.Close()
	_, _ = io.WriteString(raw, "hello")
	expectRead(t, raw, "hello")

	c.n2.Stop(200)
	r := doRequest(t, c.front, "POST /nodes/n2/lxc/200/termproxy", as("eve"))
	if !strings.Contains(r.status, "CT 200 not running") {
		t.Errorf("a stopped container: %s", r.status)
	}
}

func TestClientUsesContainerRoutesAndParameters(t *testing.T) {
	c, api1 := containerOnN2(t, access.Administrator, server.Options{})
	ctx, ct := t.Context(), api1.For(model.CT)
	started := func(upid string, err error) {
		t.Helper()
		if err != nil || upid == "" {
			t.Errorf("got task %q, %v", upid, err)
		}
	}
	c.n2.PlanOnly = true
	started(ct.CloneGuest(ctx, "n2", 200, api.CloneRequest{NewID: 201, Name: "copy"}))
	started(ct.MoveDisk(ctx, "n2", 200, api.MoveDiskRequest{Disk: "rootfs", Storage: "other"}))
	started(ct.ReassignDisk(ctx, "n2", 200, api.ReassignDiskRequest{Disk: "mp0", Target: 201, TargetDisk: "mp1"}))
	started(ct.Migrate(ctx, "n2", 200, api.MigrateRequest{Target: "n1", Restart: true, TargetStorage: "other"}))
	_, err := ct.CheckMigration(ctx, "n2", 200, api.MigrateRequest{TargetStorage: "a:b:c"})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "target-storage")
	nics, err := api1.ContainerInterfaces(ctx, "n2", 200)
	if err != nil || len(nics) != 2 || !slices.Equal(nics[0].Addresses, []string{"127.0.0.1/8", "::1/128"}) {
		t.Errorf("got %v, %v", nics, err)
	}
	if _, err := api1.GuestStatus(ctx, "n2", 200); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("For changed the original client: %v", err)
	}
	c.n2.Stop(200)
	started(ct.MakeTemplate(ctx, "n2", 200, ""))
	c.n2.Settle()
	started(ct.Destroy(ctx, "n2", 200, api.DestroyRequest{Force: true}))
	for _, want := range []string{"Name:copy", "TargetDisk:mp1", "Restart:true", "TargetStorage:other"} {
		if calls := strings.Join(c.n2.Calls(), "\n"); !strings.Contains(calls, want) {
			t.Errorf("%s is missing in\n%s", want, calls)
		}
	}
}
