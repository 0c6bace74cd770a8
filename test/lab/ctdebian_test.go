//go:build lab && os

package labtest

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

func TestDebianContainerBootsRebootsAndShutsDownWithSystemd(t *testing.T) {
	template := testutil.Value(osimage.DebianTemplate(t.Context(), osimage.Options{}))(t)
	r := open(t)
	r.probeTemplateVolume()
	testutil.Must(t, image.Copy(filepath.Join(r.NAS(), "template", "cache", "debian.tar.zst"), template))
	c := &probeContainer{r.Guest(138), "n1"}
	c.task(func(ctx context.Context, cl *client.Client) (string, error) {
		return cl.CreateGuest(ctx, c.node, api.CreateGuestRequest{
			VMID: c.id, Start: true, Container: &api.ContainerSource{Template: "nas:vztmpl/debian.tar.zst"},
			Params: map[string]string{"hostname": "web", "rootfs": "nas:1", "net0": c.nic(""), "unprivileged": "1"},
		})
	})
	booted := func() {
		t.Helper()
		r.Eventually("systemd has booted", waitTimeout, func() error {
			state, err := c.TrySh("test ! -e /run/before-reboot && systemctl is-system-running --wait || true")
			if state != "running" && state != "degraded" {
				return errors.Join(fmt.Errorf("it is %q", state), err)
			}
			return nil
		})
		c.MustPrint("systemctl --failed --no-legend; hostname; ping -c1 10.10.1.2 >/dev/null", "web")
	}
	booted()
	_, _ = c.TrySh("touch /run/before-reboot; reboot") // the reboot may kill the command
	booted()
	c.Power("shutdown")
	c.MustLeaveNothing()
	c.Set("features=nesting=1")
	c.Power("start")
	booted()
	c.MustPrint("unshare --user --map-root-user --pid --fork --mount-proc sh -c 'echo $$'", "1")
	c.Power("shutdown")
	c.MustLeaveNothing()
}
