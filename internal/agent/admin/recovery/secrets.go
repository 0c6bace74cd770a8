package recovery

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
)

// withoutSecretsWarning is shown when a backup without secrets is restored.
const withoutSecretsWarning = "this backup is from an unencrypted storage and has no secrets, so the cluster gets a " +
	"new certificate authority: reinstall the other nodes before you reconnect them, and then set the passwords, " +
	"API tokens and second factors of users, and the credentials of storages, Ceph, realms, fence devices, " +
	"notification targets and the HTTP proxy again, and also the URLs and headers of webhooks and the cloud-init " +
	"passwords of Windows VMs"

// ClusterDump returns the configuration for a backup job, in the format that [Service.Restore] reads. Only a dump for
// an encrypted target has the secrets: they would give anyone who can read the storage root access to every node.
func (s *Service) ClusterDump(ctx context.Context, encrypted bool) ([]byte, error) {
	d, err := s.current(ctx)
	if err != nil {
		return nil, err
	}
	if !encrypted {
		d = withoutSecrets(d)
	}
	file, err := encode(d)
	return file.Data, err
}

var (
	proxyUser   = regexp.MustCompile(`(?im)^([ \t#]*http_proxy[ \t]*:[ \t]*(?:\w+://)?).*@`)
	realmSecret = regexp.MustCompile(`(?im)^[ \t#]*(client-key|password)\b.*\n?`)
	// cloudInitPassword also matches in snapshots and pending changes.
	cloudInitPassword = regexp.MustCompile(`(?m)^[ \t]*cipassword[ \t]*:(.*)\n?`)
	webhookURL        = regexp.MustCompile(`(?m)^([ \t#]*url)[ \t].*`)
	webhookHeader     = regexp.MustCompile(`(?m)^[ \t#]*header[ \t].*\n?`)
)

// withoutClearPasswords removes the passwords of Windows guests, which cannot be stored as hashes. Hashes stay, because
// cloud-init would otherwise lock the account.
func withoutClearPasswords(conf []byte) []byte {
	return cloudInitPassword.ReplaceAllFunc(conf, func(line []byte) []byte {
		if _, value, _ := strings.Cut(string(line), ":"); crypt.IsHash(strings.TrimSpace(value)) {
			return line
		}
		return nil
	})
}

// withoutWebhookTokens removes URLs and headers, which often contain tokens. Each URL becomes a missing secret, so that
// `sauh doctor` names the target.
func withoutWebhookTokens(file []byte) []byte {
	file = webhookURL.ReplaceAll(file, []byte("$1 {{ secrets.url }}"))
	return webhookHeader.ReplaceAllFunc(file, func(line []byte) []byte {
		if strings.Contains(strings.ToLower(string(line)), "name=content-type,") {
			return line
		}
		return nil
	})
}

// withoutSecrets removes credentials, the audit trail, and the copies of snippets and task logs. Containers'
// environment variables stay, without which they would not work as before, and so does the list of users with a second
// factor.
func withoutSecrets(d dump.Dump) dump.Dump {
	d.NoSecrets = true
	factors, known := factorsWithoutSecrets(d)
	d.KVs = slices.DeleteFunc(slices.Clone(d.KVs), func(kv store.KV) bool {
		return path.Ext(kv.Key) == ".key" && hasPrefix(kv.Key, model.ConfigPrefix) || kv.Key != state.CACertKey &&
			hasPrefix(kv.Key, model.ConfigPrefix+"priv/", model.JoinPrefix, fencing.HeartbeatKey, snippets.Prefix,
				audit.Prefix, audit.TaskLogPrefix)
	})
	for i, kv := range d.KVs {
		switch path.Base(kv.Key) { // the base name also matches the last valid copy of the file, which HA keeps
		case "datacenter.cfg":
			d.KVs[i].Value = proxyUser.ReplaceAll(kv.Value, []byte("$1"))
		case "domains.cfg":
			d.KVs[i].Value = realmSecret.ReplaceAll(kv.Value, nil)
		case notify.ConfigFile:
			d.KVs[i].Value = withoutWebhookTokens(kv.Value)
		}
		var orphan model.Orphan
		if _, _, isGuest := model.ParseGuestConfigKey(kv.Key); isGuest {
			d.KVs[i].Value = withoutClearPasswords(kv.Value)
		} else if hasPrefix(kv.Key, model.OrphanPrefix) && json.Unmarshal(kv.Value, &orphan) == nil {
			orphan.Config = withoutClearPasswords(orphan.Config)
			d.KVs[i].Value = state.MustJSON(orphan)
		}
	}
	if known {
		d.KVs = append(d.KVs, store.KV{Key: factorsKey, Value: factors.Print()})
	}
	return d
}

// withNewSecrets gives a dump without secrets those that a cluster cannot start without. It also returns the
// certificate of the former CA, by which the former nodes can still be recognized.
func withNewSecrets(d dump.Dump, now time.Time) (_ dump.Dump, former *x509.Certificate, err error) {
	i := slices.IndexFunc(d.KVs, func(kv store.KV) bool { return kv.Key == state.CACertKey })
	if i < 0 {
		return d, nil, model.ErrNotFound
	}
	if former, err = certs.ParseCert(d.KVs[i].Value); err != nil {
		return d, nil, err
	}
	ca, err := certs.NewCA(d.Cluster, now)
	if err != nil {
		return d, nil, err
	}
	key, err := certs.EncodeKey(ca.Key)
	d.KVs = append(slices.Clone(d.KVs),
		store.KV{Key: state.CAKeyKey, Value: key}, store.KV{Key: state.TicketKeysKey, Value: state.NewTicketKeys(now)})
	d.KVs[i].Value = certs.EncodeCert(ca.Cert)
	slices.SortFunc(d.KVs, func(a, b store.KV) int { return cmp.Compare(a.Key, b.Key) })
	return d, former, err
}
