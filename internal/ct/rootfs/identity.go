package rootfs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/ct/inroot"
)

// ResetIdentity replaces the machine ID, the SSH host keys and the default TLS keys, and removes the random seed, so
// that a container shares none of them with its template or with the source of a clone. Do not call it for the type
// Unmanaged.
func ResetIdentity(root *os.File) error {
	t := tree{inroot.New(root)}
	if err := t.resetMachineID(); err != nil {
		return fmt.Errorf("reset the container's machine ID: %w", err)
	}
	if err := errors.Join(t.resetHostKeys(), t.resetDropbearKeys()); err != nil {
		return fmt.Errorf("create the container's SSH host keys: %w", err)
	}
	if err := t.resetTLSKeys(); err != nil {
		return fmt.Errorf("create the container's default TLS key: %w", err)
	}
	return nil
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it cannot fail
	return b
}

// resetMachineID writes an ID. Without one, systemd would see a first boot and enable services by its presets.
func (t tree) resetMachineID() error {
	const machineID, dbusCopy = "/etc/machine-id", "/var/lib/dbus/machine-id"
	if t.ignored(machineID) {
		return nil
	}
	id := []byte(hex.EncodeToString(randomBytes(16)) + "\n")
	if t.lexists(machineID) || t.initSystem() == Systemd {
		if err := t.WriteFile(machineID, id, 0o444); err != nil {
			return err
		}
	}
	if info, err := t.Lstat(dbusCopy); err == nil && info.Mode().IsRegular() {
		if err := t.WriteFile(dbusCopy, id, 0o444); err != nil {
			return err
		}
	}
	for _, name := range []string{ // random seeds, and what DHCP clients derive their IDs from
		"systemd/random-seed", "urandom/random-seed", "NetworkManager/secret_key", "wicked/duid.xml", "dhcpcd/duid",
		"dhcpcd/secret", "seedrng/seed.credit", "seedrng/seed.no-credit",
	} {
		if err := t.remove("/var/lib/" + name); err != nil {
			return err
		}
	}
	return nil
}

var (
	hostKeyFile = regexp.MustCompile(`^(ssh_host_\w+_key)(\.pub|-cert\.pub)?$`)
	rsaHostKey  = regexp.MustCompile(`(?mi)^\s*HostKey\s.*ssh_host_rsa_key`)
)

// resetHostKeys creates an RSA key, which takes about a second, only if sshd_config names it.
func (t tree) resetHostKeys() error {
	const dir = "/etc/ssh/"
	names, err := t.list(dir)
	if err != nil {
		return err
	}
	hasServer := t.Exists(dir + "sshd_config")
	for _, name := range names {
		if m := hostKeyFile.FindStringSubmatch(name); m != nil && !t.ignored(dir+m[1]) {
			hasServer = true
			if err := t.Remove(dir + name); err != nil {
				return err
			}
		}
	}
	if !hasServer {
		return nil
	}
	kinds := []string{"ed25519", "ecdsa"}
	if config, _ := t.ReadFile(dir+"sshd_config", maxFile); rsaHostKey.Match(config) {
		kinds = append(kinds, "rsa")
	}
	for _, kind := range kinds {
		if name := dir + "ssh_host_" + kind + "_key"; !t.ignored(name) {
			if err := t.writeHostKey(name, kind); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t tree) writeHostKey(name, kind string) (err error) {
	var key crypto.Signer
	switch kind {
	case "ed25519":
		_, key, err = ed25519.GenerateKey(rand.Reader)
	case "ecdsa":
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	default:
		key, err = rsa.GenerateKey(rand.Reader, 3072) // the default size of ssh-keygen
	}
	if err != nil {
		return fmt.Errorf("generate the %s key: %w", strings.ToUpper(kind), err)
	}
	private, err := ssh.MarshalPrivateKey(key, "")
	if err != nil {
		return err
	}
	public, err := ssh.NewPublicKey(key.Public())
	if err != nil {
		return err
	}
	if err := t.WriteFile(name, pem.EncodeToMemory(private), 0o600); err != nil {
		return err
	}
	return t.WriteFile(name+".pub", ssh.MarshalAuthorizedKey(public), 0o644)
}
