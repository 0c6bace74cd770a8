//go:build room

package labtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
)

func TestClusterFilesAreTheSameOnAllNodes(t *testing.T) {
	r := open(t)
	// at runs a command in a node's configuration directory.
	at := func(node, line string) error {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		out, err := r.Exec(ctx, node, "sh", "-c", "cd /etc/sauh/cluster && "+line).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %s: %w: %s", node, line, err, out)
		}
		return nil
	}
	must := func(node, line string) {
		t.Helper()
		if err := at(node, line); err != nil {
			t.Fatal(err)
		}
	}
	for _, node := range nodes() {
		r.Eventually(node+" shows the files", waitTimeout, func() error { return at(node, "test -e .version") })
	}
	r.Must("n1", "vm create 118 --name idle --memory 64")

	const of1, of3 = "nodes/n1/qemu-server/118.conf", "nodes/n3/qemu-server/118.conf"
	must("n3", "sed -i 's/memory: 64/memory: 96/' "+of1+" && grep 'memory: 96' "+of1)
	r.Eventually("n2 shows the change", waitTimeout, func() error { return at("n2", "grep 'memory: 96' "+of1) })
	if err := at("n2", "echo 'memory: much' >/tmp/bad; cp /tmp/bad "+of1); err == nil || !strings.Contains(err.Error(), "Invalid argument") {
		t.Errorf("a file that does not parse: %v", err)
	}
	must("n2", "grep 'memory: 96' "+of1+" && grep '118.conf: line 1: memory' .errors")
	must("n2", "mv "+of1+" "+of3)
	r.Eventually("the guest is n3's", waitTimeout, func() error { return at("n1", "test -e "+of3+" && test ! -e "+of1) })

	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.Eventually("the next agent shows them again", waitTimeout, func() error { return at("n1", "grep 'memory: 96' "+of3) })

	r.Unplug("n1")
	r.Eventually("n1 refuses writes", waitTimeout, func() error {
		must("n1", "grep 'memory: 96' "+of3)
		err := at("n1", "cp .version more")
		switch {
		case err == nil:
			return errors.New("a write was taken")
		case !strings.Contains(err.Error(), "Read-only file system"):
			return err
		}
		return nil
	})
}
