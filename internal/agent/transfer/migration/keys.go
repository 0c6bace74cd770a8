package migration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/vm/qmp"
)

// keysLabel marks what QEMU was handed for the secret of a migration's stream.
const keysLabel = "sauh-migration-key"

// diskKeysLabel is that of the disks' connections.
const diskKeysLabel = "sauh-disks-key"

// keysDir is where the secret lies as long as QEMU may need it.
func (q moveQEMU) keysDir(label string) string {
	s := q.Spec()
	if label == diskKeysLabel {
		return filepath.Join(s.RunDir, s.VMID.String()+".diskkeys")
	}
	return filepath.Join(s.RunDir, s.VMID.String()+".keys")
}

// PutKeys implements qemumigrate.QEMU. The directory is below one that is closed to guests, so QEMU gets it open.
func (q moveQEMU) PutKeys(ctx context.Context, text string) (string, error) {
	return q.putKeys(ctx, keysLabel, text)
}

// PutDiskKeys implements qemumigrate.QEMU.
func (q moveQEMU) PutDiskKeys(ctx context.Context, text string) (string, error) {
	return q.putKeys(ctx, diskKeysLabel, text)
}

func (q moveQEMU) putKeys(ctx context.Context, label, text string) (string, error) {
	if err := q.dropKeys(ctx, label); err != nil {
		return "", err
	}
	dir, user := q.keysDir(label), int(q.Spec().User)
	err := os.Mkdir(dir, 0o700)
	for name, content := range map[string]string{"keys.psk": text, "dh-params.pem": qemumigrate.DHParams} {
		file := filepath.Join(dir, name)
		if err == nil {
			err = os.WriteFile(file, []byte(content), 0o400)
		}
		if err == nil {
			err = os.Chown(file, user, user)
		}
	}
	if err == nil {
		err = os.Chown(dir, user, user)
	}
	if err != nil {
		return "", err
	}
	f, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return q.GiveDirectory(ctx, f, label)
}

// DropKeys implements qemumigrate.QEMU.
func (q moveQEMU) DropKeys(ctx context.Context) error {
	return errors.Join(q.dropKeys(ctx, keysLabel), q.dropKeys(ctx, diskKeysLabel))
}

func (q moveQEMU) dropKeys(ctx context.Context, label string) error {
	if err := os.RemoveAll(q.keysDir(label)); err != nil {
		return fmt.Errorf("remove the migration key: %w", err)
	}
	if q.gone() {
		return nil
	}
	if err := q.TakeDirectory(ctx, label); err != nil && !errors.Is(err, qmp.ErrClosed) {
		return err
	}
	return nil
}

// Listen implements qemumigrate.QEMU.
func (q moveQEMU) Listen(ctx context.Context, host, name string) (port string, err error) {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return "", fmt.Errorf("listen for disk migration: %w", err)
	}
	defer l.Close()
	f, err := l.(*net.TCPListener).File()
	if err != nil {
		return "", fmt.Errorf("listen for disk migration: %w", err)
	}
	defer f.Close()
	_, port, err = net.SplitHostPort(l.Addr().String())
	return port, errors.Join(err, q.GiveSocket(ctx, f, name))
}

// gone reports that the process ended.
func (q moveQEMU) gone() bool {
	select {
	case <-q.Done():
		return true
	default:
		return false
	}
}
