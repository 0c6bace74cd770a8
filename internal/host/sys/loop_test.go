//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func TestALoopDeviceIsDetachedWithItsLastUser(t *testing.T) {
	dir := t.TempDir()
	image, path := filepath.Join(dir, "image"), filepath.Join(dir, "disk")
	testutil.Must(t, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 1<<20)))
	device, err := AttachLoop(image, path)
	if err != nil {
		t.Skipf("needs root and loop devices: %v", err)
	}
	defer device.Close()
	nodes, err := BlockDeviceNodes(dir)
	if err != nil || len(nodes) != 1 {
		t.Fatalf("got the device nodes %v (%v), want one", nodes, err)
	}
	attached := func() error {
		for number := range nodes {
			if name, _ := os.ReadFile("/sys/dev/block/" + number + "/loop/backing_file"); strings.Contains(string(name),
				dir) {
				return fmt.Errorf("device %s is attached", number)
			}
		}
		return nil
	}
	if attached() == nil {
		t.Fatal("the device is not attached to the image")
	}
	testutil.Must(t, device.Close())
	testutil.Must(t, testutil.Poll(10*time.Millisecond, time.Minute, attached))
}
