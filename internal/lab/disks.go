package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	// MaxDisks is the maximum number of spare disks per node.
	MaxDisks = 8
	// DiskBytes is the size of a spare disk. Its file is sparse.
	DiskBytes = 8 << 30
)

// diskName is the name of a node's i-th spare disk in its /dev, counted from 1. No kernel driver uses such names, so a
// command that is meant for a node harms no disk if it is pasted into a shell of the host.
func diskName(i int) string { return fmt.Sprintf("disk%d", i) }

// attachDisks attaches the node's spare disks, and creates their files the first time. The supervisor (the lab's main
// process) holds the loop devices open: they outlive the node's power cycles, and are detached when the supervisor
// exits for any reason.
func (n *node) attachDisks() error {
	dir := filepath.Join(nodesPath(n.supervisor.config.Dir), n.name, "disks")
	for i := range n.supervisor.config.Disks {
		name := diskName(i + 1)
		image := filepath.Join(dir, name+".img")
		if err := createSparse(image); err != nil {
			return err
		}
		device, err := sys.AttachLoop(image, filepath.Join(n.runDir(), name))
		if err != nil {
			return err
		}
		n.disks = append(n.disks, device)
		n.status.Disks = append(n.status.Disks, "/dev/"+name)
	}
	return nil
}

// createSparse creates the file of a spare disk. An existing one keeps its contents.
func createSparse(image string) error {
	if err := os.MkdirAll(filepath.Dir(image), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(image, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(DiskBytes), f.Close())
}

// makeDiskNodes puts a node's spare disks into its /dev, with the links that udev would create.
func makeDiskNodes(run, dev string, spec bootSpec) error {
	byID := filepath.Join(dev, "disk/by-id")
	for i := range spec.Disks {
		name := diskName(i + 1)
		if err := sys.CopyDevice(filepath.Join(dev, name), filepath.Join(run, name)); err != nil {
			return err
		}
		if err := os.MkdirAll(byID, 0o755); err != nil {
			return err
		}
		if err := os.Symlink("../../"+name, filepath.Join(byID, "lab-"+spec.Node+"-"+name)); err != nil {
			return err
		}
	}
	return nil
}
