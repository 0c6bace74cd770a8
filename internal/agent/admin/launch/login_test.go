package launch_test

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

// serveSSH runs a server that offers only public keys, and drops its first connections as a booting guest does.
func serveSSH(t *testing.T) (port uint16) {
	t.Helper()
	_, private, err := ed25519.GenerateKey(nil)
	testutil.Must(t, err)
	config := &ssh.ServerConfig{PublicKeyCallback: func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) {
		return nil, errors.New("unknown key")
	}}
	config.AddHostKey(testutil.Value(ssh.NewSignerFromKey(private))(t))
	ln := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
	var wg sync.WaitGroup
	t.Cleanup(func() { ln.Close(); wg.Wait() })
	wg.Go(func() {
		for i := 0; ; i++ {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			if i >= 2 {
				_, _, _, _ = ssh.NewServerConn(conn, config)
			}
			conn.Close()
		}
	})
	return netip.MustParseAddrPort(ln.Addr().String()).Port()
}

func TestLaunchReportsHowToLogIn(t *testing.T) {
	const mac = "BC:24:11:00:00:01"
	f := newFixture(t)
	f.service.SSHPort = serveSSH(t)
	f.addNetworks("private")
	f.Put(model.GuestConfigKey("n1", 100), "net0: virtio="+mac+",bridge=private\n")
	f.Put(model.GuestConfigKey("n1", 101), "memory: 16\n")
	lease := sdn.Lease{Network: "private", Address: netip.MustParseAddr("127.0.0.1"), MAC: mac, VMID: 100}
	f.Put(lease.Key(), string(state.MustJSON(lease)))
	f.AddRunning(100)
	for _, c := range []struct {
		change       func(*api.Launch)
		command, log string
	}{
		{func(*api.Launch) {}, "ssh -p 22000 debian@192.0.2.1", "host key SHA256:"},
		{func(l *api.Launch) { l.Image.NoSSH = true }, "sauh vm console 100", "has no SSH server"},
		{func(l *api.Launch) { l.Guest.VMID = 101 }, "sauh vm console 101", "no known address"},
		{func(l *api.Launch) {
			l.PasswordLogin, l.Wait = true, 100*time.Millisecond
		}, "sauh vm console 100", "not answered"},
		{func(l *api.Launch) {
			l.Forward = func(context.Context) (string, int, error) { return "", 0, errors.New("refused") }
		}, "ssh debian@127.0.0.1", "no port forward"},
		{func(l *api.Launch) {
			l.Guest.HAManaged = true
			l.Forward = func(context.Context) (string, int, error) { return "10.0.0.1", 22000, nil }
		}, "ssh -p 22000 debian@10.0.0.1", "10.0.0.1 is node n1; if it fails"},
	} {
		l := api.Launch{
			Guest: api.CreateGuestRequest{VMID: 100}, User: "debian", Wait: time.Minute,
			Forward: func(context.Context) (string, int, error) { return "192.0.2.1", 22000, nil },
		}
		c.change(&l)
		var command string
		upid, err := f.Agent.Tasks.Start(t.Context(), "launch", "", func(ctx context.Context, t *task.Task) error {
			command = f.service.AwaitLogin(ctx, l, t)
			return nil
		})
		testutil.Must(t, errors.Join(err, f.Agent.Tasks.Wait(t.Context(), upid)))
		if log := f.log(upid); command != c.command || !strings.Contains(log, c.log) {
			t.Errorf("got %q and the log %s, want %q and %q", command, log, c.command, c.log)
		}
	}
}

func TestALaunchFailsIfItsGuestIsDestroyedMeanwhile(t *testing.T) {
	f := newFixture(t)
	upid, err := f.Agent.Tasks.Start(t.Context(), "launch", "", func(ctx context.Context, t *task.Task) error {
		return f.service.Finish(ctx, 100, t)
	})
	testutil.Must(t, err)
	wantError(t, f.Agent.Tasks.Wait(t.Context(), upid), "was destroyed while it was booting")
}
