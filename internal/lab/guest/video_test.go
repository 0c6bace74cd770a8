package guest

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestClipIsSplitBeforeEachFrame(t *testing.T) {
	packet := func(flagsAndPID ...byte) []byte {
		return append(append([]byte{tsSync}, flagsAndPID...), make([]byte, tsPacket-3)...)
	}
	table, start, more := packet(0x40, 0), packet(0x41, 0), packet(0x01, 0)
	frames, err := splitFrames(slices.Concat(table, start, more, start, table, start))
	var packets []int
	for _, f := range frames {
		packets = append(packets, len(f)/tsPacket)
	}
	if !slices.Equal(packets, []int{3, 2, 1}) || err != nil {
		t.Errorf("got frames of %v packets, %v", packets, err)
	}
	for _, bad := range [][]byte{nil, table, start[:100], bytes.Repeat([]byte("x"), tsPacket)} {
		if _, err := splitFrames(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestServiceRejectsDiskWithoutConfig(t *testing.T) {
	disk := filepath.Join(t.TempDir(), "disk")
	testutil.Must(t, os.WriteFile(disk, make([]byte, BootOffset), 0o600))
	f, err := os.OpenFile(disk, os.O_RDWR|syscall.O_DIRECT, 0)
	if err != nil {
		t.Skipf("the temporary directory has no direct I/O: %v", err)
	}
	_ = f.Close()
	if err := RunService(t.Context(), disk); !errors.Is(err, ErrNoConfig) {
		t.Errorf("got %v", err)
	}
}
