//go:build lab

package labtest

import (
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
)

func TestContainerWaitsWhileItsStorageIsFullAndHARestartsItWhenReadOnly(t *testing.T) {
	r := open(t)
	hook := new(notifytest.Webhook)
	listener, _, _ := r.listenInLab()
	server := &http.Server{Handler: hook}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	r.HowTo("notifications.md", "Send to a webhook").Run("n1", "https://chat.example.com",
		"http://"+listener.Addr().String())
	await := func(what string, text func() string, want string) {
		t.Helper()
		r.Eventually(what+" has "+want, waitTimeout, func() error {
			if got := text(); !strings.Contains(got, want) {
				return fmt.Errorf("it has %s", got)
			}
			return nil
		})
	}
	list := func() string { return r.Shell("n2", "sauh ct list || true") }
	awaitFault := func(status, code, details string) {
		t.Helper()
		await("the list", list, "running ("+status+")")
		await("doctor", func() string { return r.Shell("n2", "sauh doctor --json || true") }, code)
		await("the webhook", func() string { return fmt.Sprint(hook.Requests()) }, details)
	}

	dir := r.smallStorage(256)
	r.Must("n1", "storage set small --content images,rootdir")
	c := r.ProbeContainer(150, "n1", map[string]string{"rootfs": "small:0.25"})
	boot := c.MustRespond(waitTimeout).BootID
	l := c.StartWriteVerifier()
	r.Shell("n1", "dd if=/dev/zero of="+dir+"/rest bs=64k 2>/dev/null || true")
	awaitFault("io-error", "guest-io-held", "waits for its storage: No space left on device")
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.Shell("n1", "rm "+dir+"/rest")
	l.MustProgress(waitTimeout)
	await("the list", list, "running  ")
	if c.MustRespond(waitTimeout).BootID != boot {
		t.Error("the container rebooted")
	}
	l.MustBeIntact()

	r.AwaitHealthy() // the restarted agent reports containers before it has quorum
	c = r.ProbeContainer(151, "n1", nil)
	boot = c.MustRespond(waitTimeout).BootID
	r.Shell("n1", `loop=$(grep -o 'loop[0-9][0-9]*' /run/sauh-lxc/151/state.json); unshare --mount sh -c `+
		`"mount -t sysfs none /mnt && echo test >/mnt/fs/ext4/$loop/trigger_fs_error"`)
	awaitFault("read-only", "guest-read-only", "is read-only after a file system error")
	r.Must("n1", "ha add ct:151")
	r.Eventually("HA has restarted the container", waitTimeout, func() error {
		if c.MustRespond(waitTimeout).BootID == boot {
			return fmt.Errorf("it is %s", c.state())
		}
		return nil
	})
	c.MustPrint("touch /file", "")
}
