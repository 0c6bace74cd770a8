package dirty_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func TestTPMStateIsReadWhileTheGuestIsPaused(t *testing.T) {
	if _, err := exec.LookPath("qemu-nbd"); err != nil {
		t.Skip("needs qemu-nbd")
	}
	const size = 1 << 20
	near, far := newStorage(t), newStorage(t)
	v, err := near.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw, Size: size})
	if err != nil {
		t.Fatal(err)
	}
	image, err := near.Attach(t.Context(), v.ID)
	if err != nil {
		t.Fatal(err)
	}
	snapshots := []string{"rep_100-0_1", "rep_100-0_2"}
	for i, now := range snapshots {
		want := make([]byte, size)
		copy(want[i*size/2:], bytes.Repeat([]byte{byte(i + 1)}, 70<<10))
		state := &dirty.State{Storage: near, Read: func(ctx context.Context) ([]byte, error) {
			return near.ReadRaw(ctx, v.ID, size)
		}}
		err := dirty.Snapshot(t.Context(), nil, []*dirty.State{state}, now, func(
			begin func(context.Context) error,
		) error {
			return errors.Join(os.WriteFile(image.Path, want, 0o600), begin(t.Context()),
				os.WriteFile(image.Path, bytes.Repeat([]byte{9}, size), 0o600))
		})
		var sent bytes.Buffer
		err = errors.Join(err, state.SendSince(t.Context(), v.ID, "", now, &sent),
			far.ReceiveInto(t.Context(), v.ID, &sent))
		if i > 0 {
			err = errors.Join(err, far.DeleteSnapshot(t.Context(), v.ID, snapshots[i-1]))
		}
		if err != nil {
			t.Fatal(err)
		}
		if got, err := far.ReadRaw(t.Context(), v.ID, size); err != nil || !bytes.Equal(got, want) {
			t.Errorf("replica %d differs from the TPM state at the sync point: %v", i, err)
		}
	}
	if _, err := near.ReadRaw(t.Context(), v.ID, size-1); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a volume that is too large for a TPM state: %v", err)
	}
}
