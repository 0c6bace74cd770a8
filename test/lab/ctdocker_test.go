//go:build lab && os

package labtest

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

func TestDebianContainerRunsDocker(t *testing.T) {
	packages := osimage.Options{Include: []string{"docker.io", "busybox-static"}}
	template := testutil.Value(osimage.DebianTemplate(t.Context(), packages))(t)
	r := open(t)
	r.probeTemplateVolume()
	testutil.Must(t, image.Copy(filepath.Join(r.NAS(), "template", "cache", "docker.tar.zst"), template))
	c := &probeContainer{r.Guest(141), "n1"}
	c.task(func(ctx context.Context, cl *client.Client) (string, error) {
		return cl.CreateGuest(ctx, c.node, api.CreateGuestRequest{
			VMID: c.id, Start: true, Container: &api.ContainerSource{Template: "nas:vztmpl/docker.tar.zst"},
			Params: map[string]string{
				"rootfs": "nas:2", "net0": c.nic(""), "unprivileged": "1", "features": "nesting=1,keyctl=1",
			},
		})
	})
	r.Eventually("Docker is running", waitTimeout, func() error {
		_, err := c.TrySh("systemctl is-active docker || { journalctl -n 20 -u docker; false; }")
		return err
	})
	c.MustPrint("docker info --format {{.Driver}}", "overlay2")
	c.MustPrint(`mkdir /image; cd /image; cp /bin/busybox .
		printf 'FROM scratch\nCOPY busybox /\nRUN ["/busybox", "sh", "-c", "echo served >/index.html"]\n' >Dockerfile
		docker build -q -t local . >/dev/null`, "")
	c.MustPrint("docker run --rm -v data:/data local /busybox sh -c 'echo kept >/data/a; /busybox ping -c1 10.10.1.2' "+
		">/dev/null && docker run --rm -v data:/data local /busybox cat /data/a", "kept")
	c.MustPrint("docker run -d --restart always -p 8080:80 local /busybox httpd -f -h / >/dev/null", "")
	serves := func() {
		t.Helper()
		r.Eventually("the published port is reachable from another node", waitTimeout, func() error {
			got := r.Shell("n2", "busybox timeout 3 busybox wget -qO- http://"+c.ip+":8080/ 2>&1; true")
			if got != "served" {
				return errors.New(got)
			}
			return nil
		})
	}
	serves()
	c.Power("reboot")
	serves()
	c.Power("shutdown")
	c.MustLeaveNothing()
}
