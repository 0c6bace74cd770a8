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

// keysLabel labels the directory with the stream's key that is passed to QEMU.
const keysLabel = "sauh-migration-key"

// diskKeysLabel does the same for the disks' connections.
const diskKeysLabel = "sauh-disks-key"

// keysDir returns the directory that holds a key while QEMU may need it.
func (q migratingVM) keysDir(label string) string {
	s := q.Spec()
	if label == diskKeysLabel {
		return filepath.Join(s.RunDir, s.VMID.String()+".diskkeys")
	}
	return filepath.Join(s.RunDir, s.VMID.String()+".keys")
}

// PutKeys implements qemumigrate.QEMU. Guests cannot access the parent directory, so QEMU gets an open descriptor.
func (q migratingVM) PutKeys(ctx context.Context, text string) (string, error) {
	return q.putKeys(ctx, keysLabel, text)
}

// PutDiskKeys implements qemumigrate.QEMU.
func (q migratingVM) PutDiskKeys(ctx context.Context, text string) (string, error) {
	return q.putKeys(ctx, diskKeysLabel, text)
}

func (q migratingVM) putKeys(ctx context.Context, label, text string) (string, error) {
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
func (q migratingVM) DropKeys(ctx context.Context) error {
	return errors.Join(q.dropKeys(ctx, keysLabel), q.dropKeys(ctx, diskKeysLabel))
}

func (q migratingVM) dropKeys(ctx context.Context, label string) error {
	if err := os.RemoveAll(q.keysDir(label)); err != nil {
		return fmt.Errorf("remove the migration key: %w", err)
	}
	if q.exited() {
		return nil
	}
	if err := q.RevokeDirectory(ctx, label); err != nil && !errors.Is(err, qmp.ErrClosed) {
		return err
	}
	return nil
}

// Listen implements qemumigrate.QEMU.
func (q migratingVM) Listen(ctx context.Context, host, name string) (port string, err error) {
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

// exited reports whether the process has exited.
func (q migratingVM) exited() bool {
	select {
	case <-q.Done():
		return true
	default:
		return false
	}
}
