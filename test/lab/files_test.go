//go:build lab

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
		r.Eventually(node+" shows the configuration files", waitTimeout, func() error {
			return at(node, "test -e .version")
		})
	}
	r.Must("n1", "vm create 118 --name idle --memory 64")

	const onN1, onN3 = "nodes/n1/qemu-server/118.conf", "nodes/n3/qemu-server/118.conf"
	must("n3", "sed -i 's/memory: 64/memory: 96/' "+onN1+" && grep 'memory: 96' "+onN1)
	r.Eventually("n2 shows the change", waitTimeout, func() error { return at("n2", "grep 'memory: 96' "+onN1) })
	if err := at("n2", "echo 'memory: much' >/tmp/bad; cp /tmp/bad "+onN1); err == nil ||
		!strings.Contains(err.Error(), "Invalid argument") {
		t.Errorf("a file that does not parse: %v", err)
	}
	must("n2", "grep 'memory: 96' "+onN1+" && grep '118.conf: line 1: memory' .errors")
	must("n2", "mv "+onN1+" "+onN3)
	r.Eventually("n3 owns the guest", waitTimeout, func() error {
		return at("n1", "test -e "+onN3+" && test ! -e "+onN1)
	})

	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.Eventually("the restarted agent mounts the files again", waitTimeout, func() error {
		return at("n1", "grep 'memory: 96' "+onN3)
	})

	r.Unplug("n1")
	r.Eventually("n1 refuses writes", waitTimeout, func() error {
		must("n1", "grep 'memory: 96' "+onN3)
		err := at("n1", "cp .version more")
		switch {
		case err == nil:
			return errors.New("a write was accepted")
		case !strings.Contains(err.Error(), "Read-only file system"):
			return err
		}
		return nil
	})
}
