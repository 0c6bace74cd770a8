package storages

import (
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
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

func secretNames() []string {
	return []string{secretPassword, secretS3Key, secretSSHKey, secretSSHPassword}
}

// secrets are those of one storage, by parameter.
type secrets map[string]string

// secretKey is the file of a secret. A password is in ID.pw, as in Proxmox VE.
func secretKey(id, name string) string {
	if name == secretPassword {
		name = "pw"
	}
	return model.ConfigPrefix + "priv/storage/" + id + "." + name
}

// secretKeys are the files of a storage, in the order of secretNames.
func secretKeys(id string) (keys []string) {
	for _, name := range secretNames() {
		keys = append(keys, secretKey(id, name))
	}
	return keys
}

func (s *Service) storedSecrets(id string) secrets {
	found, snap := secrets{}, s.Mirror.Snapshot()
	for _, name := range secretNames() {
		kv, _ := snap.Get(secretKey(id, name))
		if value := strings.TrimRight(string(kv.Value), "\r\n"); value != "" {
			found[name] = value
		}
	}
	return found
}

// files are the contents of secretKeys; nil is no file.
func (keys secrets) files() (files [][]byte) {
	for _, name := range secretNames() {
		var file []byte
		if keys[name] != "" {
			file = []byte(keys[name] + "\n")
		}
		files = append(files, file)
	}
	return files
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
