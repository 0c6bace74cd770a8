package storages

import (
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The parameters of a repository that are never written to storage.cfg.
const (
	secretPassword    = "password"
	secretS3Key       = "secret-key"
	secretSSHKey      = "ssh-key"
	secretSSHPassword = "ssh-password"
)

func secretNames() []string { return pveconf.StorageTypeOf(pveconf.TypeKopia).Secrets }

// secrets are those of one storage, by parameter.
type secrets map[string]string

// secretKey is the file of a secret. A password is in ID.pw, as in Proxmox VE.
func secretKey(id, name string) string {
	if name == secretPassword {
		name = "pw"
	}
	return model.ConfigPrefix + "priv/storage/" + id + "." + name
}

// secretKeys are the files of a storage, in the order of secretNames, and then that of a pending password.
func secretKeys(id string) (keys []string) {
	for _, name := range secretNames() {
		keys = append(keys, secretKey(id, name))
	}
	return append(keys, pendingPasswordKey(id))
}

func secretIn(file []byte) string { return strings.TrimRight(string(file), "\r\n") }

func (s *Service) storedSecrets(id string) secrets {
	found, snap := secrets{}, s.Cache.Snapshot()
	for _, name := range secretNames() {
		kv, _ := snap.Get(secretKey(id, name))
		if value := secretIn(kv.Value); value != "" {
			found[name] = value
		}
	}
	return found
}

// files returns the contents of the secretKeys files after the change from stored to keys; nil means no file. A secret
// that the change does not touch keeps its content in old, which may be newer than stored.
func (keys secrets) files(stored secrets, old [][]byte) ([][]byte, error) {
	files := slices.Clone(old)
	for i, name := range secretNames() {
		switch {
		case keys[name] == stored[name]:
		case secretIn(old[i]) != stored[name]:
			return nil, model.Errorf(model.ErrConflict, "the %s was modified concurrently; retry", name)
		case keys[name] == "":
			files[i] = nil
		default:
			files[i] = []byte(keys[name] + "\n")
		}
	}
	return files, nil
}

// take moves the secrets from params to keys and returns the other parameters as storage.cfg has them.
func (keys secrets) take(params map[string]string) (map[string]string, error) {
	rest := map[string]string{}
	maps.Copy(rest, params)
	for _, name := range secretNames() {
		value, given := rest[name]
		if !given {
			continue
		}
		delete(rest, name)
		if keys[name] = strings.TrimRight(value, "\r\n"); keys[name] == "" {
			delete(keys, name)
		}
		if name != secretSSHKey && strings.ContainsAny(keys[name], "\r\n\x00") {
			return nil, model.Invalidf(name, "must be a single line of text")
		}
	}
	if text := rest["ca-cert"]; strings.Contains(text, "-----") {
		if strings.Contains(text, "PRIVATE KEY") || !x509.NewCertPool().AppendCertsFromPEM([]byte(text)) {
			return nil, model.Invalidf("ca-cert", "use a certificate in PEM format, without a private key")
		}
		rest["ca-cert"] = base64.StdEncoding.EncodeToString([]byte(text))
	}
	return rest, nil
}

// check refuses secrets that are missing or of no use to the storage. remedy is a format for the parameter's name.
func (keys secrets) check(st pveconf.Storage, remedy string) error {
	backend := st.Repository.Backend
	missing := func(name, what string) error {
		return model.Invalidf(name, "storage %s requires %s%s", st.ID, what, fmt.Sprintf(remedy, name))
	}
	for name, owner := range map[string]string{
		secretS3Key: pveconf.BackendS3, secretSSHKey: pveconf.BackendSFTP, secretSSHPassword: pveconf.BackendSFTP,
	} {
		if keys[name] != "" && backend != owner {
			return model.Invalidf(name, "backend %s has no option %s; omit it, or use backend %s", backend, name, owner)
		}
	}
	switch {
	case keys[secretPassword] == "":
		return missing(secretPassword, "the password of its repository")
	case backend == pveconf.BackendS3 && keys[secretS3Key] == "":
		return missing(secretS3Key, "the secret of its access key")
	case backend == pveconf.BackendSFTP && keys[secretSSHKey]+keys[secretSSHPassword] == "":
		return missing(secretSSHKey, "ssh-key or ssh-password")
	case keys[secretSSHKey] == "":
		return nil
	}
	_, err := ssh.ParsePrivateKey([]byte(keys[secretSSHKey]))
	if _, locked := errors.AsType[*ssh.PassphraseMissingError](err); locked {
		return model.Invalidf(secretSSHKey, "the key has a passphrase; create one without: ssh-keygen -N '' -f FILE")
	} else if err != nil {
		return model.Invalidf(secretSSHKey, "not a private SSH key; use the file whose name does not end in .pub")
	}
	return nil
}
