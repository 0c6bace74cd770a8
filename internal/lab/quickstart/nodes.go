package quickstart

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/lab/provision"
)

// spareDisks is enough for a ZFS mirror and a Ceph OSD on each node.
const spareDisks = 3

// prepareNodes sets up what an installer would: ZFS and the root password. The cluster works without either, so a
// failure is only reported. If the chosen storage needs ZFS, its own step tries again and fails.
func (s *setup) prepareNodes(ctx context.Context) error {
	// The system's packages may be newer than the node's boot.
	if err := eachNode(func(node string) error { return s.lab.RefreshRoot(ctx, node) }); err != nil {
		return err
	}
	s.reportMissingDisks()
	script := provision.MountsScript
	if _, err := exec.LookPath("zfs-fuse"); err == nil {
		s.progress("starting ZFS")
		script += provision.StartZFSScript
	}
	if err := provision.SetBootScripts(ctx, s.lab, script); err != nil {
		s.progress("  pools on the spare disks may not be available: %v", err)
	}
	err := eachNode(func(node string) error { return s.setRootPassword(ctx, node) })
	if s.rootLogin = err == nil; !s.rootLogin {
		s.progress("  root@pam cannot log in with the lab's password: %v", err)
	}
	return ctx.Err()
}

func (s *setup) reportMissingDisks() {
	for _, n := range s.nodes {
		switch {
		case n.DisksError != "":
			s.progress("  %s has %d of %d spare disks, because the host provides no loop device: %s",
				n.Node, len(n.Disks), spareDisks, n.DisksError)
		case len(n.Disks) == 0:
			s.progress("  %s has no spare disks: to add them, stop the lab with `%s` and run the command again",
				n.Node, s.command("down --keep-data"))
		}
	}
}

// setRootPassword changes the node's own /etc/shadow: its root file system is an overlay, so the host's is untouched.
// Specifying the hash method makes chpasswd bypass PAM, and with it any directory service of the host.
func (s *setup) setRootPassword(ctx context.Context, node string) error {
	cmd := s.lab.Exec(ctx, node, "chpasswd", "--crypt-method", "SHA512")
	cmd.Stdin = strings.NewReader("root:" + s.state.Password + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", node, err, bytes.TrimSpace(out))
	}
	return nil
}

// eachNode calls f for all nodes at once.
func eachNode(f func(node string) error) error {
	errs := make([]error, nodeCount)
	var wg sync.WaitGroup
	for i, node := range nodeNames() {
		wg.Go(func() { errs[i] = f(node) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
