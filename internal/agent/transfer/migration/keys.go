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

// keysLabel labels the directory that is passed to QEMU with the stream's key, or with its relay's socket.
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
	dir, err := q.newKeysDir(ctx, label)
	if err != nil {
		return "", err
	}
	defer dir.Close()
	for name, content := range map[string]string{"keys.psk": text, "dh-params.pem": qemumigrate.DHParams} {
		if err := os.WriteFile(filepath.Join(dir.Name(), name), []byte(content), 0o400); err != nil {
			return "", err
		}
	}
	return q.giveKeysDir(ctx, dir, label)
}

// newKeysDir replaces the directory with a label by an empty one, which only root can access. The caller closes it.
func (q migratingVM) newKeysDir(ctx context.Context, label string) (*os.File, error) {
	if err := q.dropKeys(ctx, label); err != nil {
		return nil, err
	}
	if err := os.Mkdir(q.keysDir(label), 0o700); err != nil {
		return nil, err
	}
	return os.Open(q.keysDir(label))
}

// giveKeysDir makes the guest's user the owner of dir and its files, and returns its path as QEMU sees it.
func (q migratingVM) giveKeysDir(ctx context.Context, dir *os.File, label string) (string, error) {
	names, err := dir.Readdirnames(0)
	if err != nil {
		return "", err
	}
	user := int(q.Spec().User)
	for _, name := range append(names, ".") { // the directory last, so that the guest cannot replace a file meanwhile
		if err := os.Chown(filepath.Join(dir.Name(), name), user, user); err != nil {
			return "", err
		}
	}
	return q.GiveDirectory(ctx, dir, label)
}

// DropKeys implements qemumigrate.QEMU.
func (q migratingVM) DropKeys(ctx context.Context) error {
	return errors.Join(q.stopRelay(), q.dropKeys(ctx, keysLabel), q.dropKeys(ctx, diskKeysLabel))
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
