//go:build lab && os

package labtest

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

func TestDebianContainerIsConfiguredAndShutsDownCleanly(t *testing.T) {
	template := testutil.Value(osimage.DebianTemplate(t.Context(), osimage.Options{}))(t)
	r := open(t)
	testutil.Must(t, osimage.CopyTemplate(t.Context(), template, filepath.Join(r.NAS(), "debian.tar.zst")))
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl")
	r.Must("n1", "storage upload nas /srv/nas/debian.tar.zst")
	testutil.Must(t, os.Remove(filepath.Join(r.NAS(), "debian.tar.zst")))
	_, private, err := ed25519.GenerateKey(rand.Reader)
	testutil.Must(t, err)
	key := testutil.Value(ssh.NewSignerFromKey(private))(t)

	const password = "a new: secret"
	c := &probeContainer{r.Guest(130), "n1"}
	c.task(func(ctx context.Context, cl *client.Client) (string, error) {
		return cl.CreateGuest(ctx, c.node, api.CreateGuestRequest{
			VMID: c.id, Start: true,
			Container: &api.ContainerSource{
				Template: "nas:vztmpl/debian.tar.zst", Password: password,
				SSHKeys: string(ssh.MarshalAuthorizedKey(key.PublicKey())),
			},
			Params: map[string]string{
				"hostname": "web", "rootfs": "nas:1", "unprivileged": "1", "timezone": "Asia/Tokyo",
				"nameserver": "10.10.1.254", "searchdomain": "example.test", "net0": c.nic(",gw=10.10.1.254"),
			},
		})
	})
	c.mustBeConfiguredDebian(key)
	c.mustLogInOnTheConsole(password)

	// The second boot uses systemd-networkd, as Ubuntu does.
	c.MustPrint("systemctl -q disable networking && systemctl -q enable systemd-networkd", "")
	c.Power("shutdown")
	c.MustLeaveNothing()
	r.Shell(c.node, "dumpe2fs -h /srv/nas/images/130/vm-130-disk-0.raw | { ! grep needs_recovery; } && "+
		"e2fsck -fn /srv/nas/images/130/vm-130-disk-0.raw")
	c.Power("start")
	c.mustBeConfiguredDebian(key)
	c.MustPrint("networkctl status eth0 | grep -c 'Network File:.*05-sauh-eth0.network'", "1")
	c.Power("shutdown")
}

func (c *probeContainer) mustBeConfiguredDebian(key ssh.Signer) {
	t := c.r.t
	t.Helper()
	c.r.Eventually("systemd has started", waitTimeout, func() error {
		state, err := c.TrySh("systemctl is-system-running")
		if state == "degraded" {
			return nil // the next check names the units
		}
		return err
	})
	c.MustPrint("systemctl --failed --no-legend", "")
	c.MustPrint("hostname; hostname -f; hostname -i; date +%Z", "web\nweb.example.test\n10.10.1.130\nJST")
	c.MustPrint("grep -v '^#' /etc/resolv.conf", "search example.test\nnameserver 10.10.1.254")

	text := testutil.Value(c.TrySh("cat /etc/ssh/ssh_host_ecdsa_key.pub"))(t)
	hostKey, _, _, _, err := ssh.ParseAuthorizedKey([]byte(text))
	testutil.Must(t, err)
	c.r.Eventually("root logs in with the SSH key", waitTimeout, func() error {
		conn, err := c.connect(22, attemptTimeout)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, _, _, err = ssh.NewClientConn(conn, "web", &ssh.ClientConfig{
			User: "root", Auth: []ssh.AuthMethod{ssh.PublicKeys(key)}, HostKeyCallback: ssh.FixedHostKey(hostKey),
		})
		return err
	})
	c.MustPrint("ip route show default | cut -d ' ' -f 3", "10.10.1.254")
}

func (c *probeContainer) mustLogInOnTheConsole(password string) {
	t := c.r.t
	t.Helper()
	ctx := c.r.ctx(waitTimeout)
	console := testutil.Value(c.client().Console(ctx, c.node, c.id))(t)
	defer console.Close()
	defer context.AfterFunc(ctx, func() { console.Close() })()
	for _, step := range [][2]string{{"", "web login:"}, {"root", "Password:"}, {password, "root@web"}} {
		testutil.Value(io.WriteString(console, step[0]+"\n"))(t)
		var screen strings.Builder
		for !strings.Contains(screen.String(), step[1]) {
			if _, err := io.CopyN(&screen, console, 1); err != nil {
				t.Fatal(errors.Join(fmt.Errorf("want %q on the console, got %q", step[1], &screen), err))
			}
		}
	}
}
