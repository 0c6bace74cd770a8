package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/host/sys"
)

// Pending is a new generation (the cluster with a rebuilt etcd store) that is not running on this node yet. The steps,
// and what a crash after each leaves:
//
//  1. [Attempt.Stage] builds the new store beside the present one. The node is unchanged.
//  2. [Pending.Commit] writes the journal. From here on, the next start of the agent completes the recovery.
//  3. [Install] sets the old store aside, and puts the new store, certificates and membership in place.
//  4. [Watcher.TakeOver] claims the storages and checks the node's guests.
//  5. [Member.Complete] deletes the journal. Only then may the node renew its lease.
type Pending struct {
	Membership nodeconfig.Membership `json:"membership"`
	// CA, Cert and Key are PEM, and empty if the node keeps its certificate.
	CA   []byte `json:"ca,omitempty"`
	Cert []byte `json:"cert,omitempty"`
	Key  []byte `json:"key,omitempty"`
	// EarlierRelease means that a lost node ran a release that may write fence markers (records on shared storage that
	// tell a node that it was fenced) only to file-based storages.
	EarlierRelease bool `json:"earlier_release,omitempty"`
}

func journal(p nodeconfig.Paths) string { return filepath.Join(p.State, "recovery.json") }

func staged(p nodeconfig.Paths) string { return p.StoreData() + ".new" }

// OldStore is where the store from before the last recovery is kept.
func OldStore(p nodeconfig.Paths) string { return p.StoreData() + ".before-recovery" }

// Stage builds the store of the new generation. A restore also gives the node a new key.
func (a *Attempt) Stage(ctx context.Context, paths nodeconfig.Paths, log *slog.Logger) (*Pending, error) {
	if _, err := os.Lstat(journal(paths)); err == nil {
		return nil,
			errors.New("an earlier recovery is incomplete; restart the agent with `systemctl restart sauh-agent`")
	}
	now := time.Now()
	p := &Pending{EarlierRelease: ha.CheckLevels(a.lostNodes()...) != nil}
	if a.Restore {
		pair, err := a.CA.Issue(a.Self.Name, []string{a.Self.Mgmt, a.Self.Cluster}, now)
		if err == nil {
			p.Key, err = certs.EncodeKey(pair.Key)
		}
		if err != nil {
			return nil, fmt.Errorf("issue the certificate of %s: %w", a.Self.Name, err)
		}
		p.CA, p.Cert = certs.EncodeCert(a.CA.Cert), certs.EncodeCert(pair.Cert)
		a.Self.Certificate, a.Self.PublicKey = certs.Fingerprint(pair.Cert), certs.KeyID(pair.Cert)
	}
	self, g := a.selfRecord(), a.nextGeneration(now)
	p.Membership = nodeconfig.Membership{
		Node: self, Cluster: a.Cluster, Initial: map[string][]string{self.Name: membership.PeerURLs(self)},
		Existing: true,
	}
	if err := os.RemoveAll(staged(paths)); err != nil {
		return nil, err
	}
	// With another cluster token, the two stores refuse each other's members. Revisions continue above the generation's
	// first epoch (the nodes' fencing counter), because a joining node takes its epoch from the revision of its record.
	err := etcd.Seed(ctx, etcd.Config{
		Name: self.Name, DataDir: staged(paths), Addresses: self.Addresses(), Slowdown: a.Profile.Slowdown,
		Token: fmt.Sprintf("%s-%d-%s", a.Cluster.UUID, g.Number, g.Node), Logger: log,
	}, a.records(g), int64(g.FirstEpoch())) //nolint:gosec // far below 2^63
	if err != nil {
		return nil, errors.Join(err, discard(paths))
	}
	return p, nil
}

// discard deletes a store that was staged but not committed.
func discard(paths nodeconfig.Paths) error { return os.RemoveAll(staged(paths)) }

// Commit writes the journal, which commits the node to the new generation.
func (p *Pending) Commit(paths nodeconfig.Paths) error {
	// Saving the journal syncs the parent directory, but not those in the staged store.
	err := filepath.WalkDir(staged(paths), func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		f, err := os.Open(path) //nolint:gosec // this node's own files
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), f.Close())
	})
	if err != nil {
		return fmt.Errorf("write the new store: %w", err)
	}
	return nodeconfig.SaveJSON(journal(paths), p)
}

// Committed returns the generation that this node has committed to and not finished, or nil.
func Committed(paths nodeconfig.Paths) (*Pending, error) {
	data, err := os.ReadFile(journal(paths))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	p := new(Pending)
	if err == nil {
		err = json.Unmarshal(data, p)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", journal(paths), err)
	}
	return p, nil
}

// Install makes a committed generation the node's membership, and does nothing without one. It can be repeated. The
// node's store must not run.
func Install(paths nodeconfig.Paths) error {
	p, err := Committed(paths)
	if p == nil {
		return err
	}
	if err := p.install(paths); err != nil {
		return fmt.Errorf("install the recovered configuration: %w", err)
	}
	return nil
}

func (p *Pending) install(paths nodeconfig.Paths) error {
	if err := swapStores(paths); err != nil {
		return err
	}
	if len(p.Key) > 0 {
		for file, pem := range map[string][]byte{
			paths.CACert(): p.CA, paths.NodeCert(): p.Cert, paths.NodeKey(): p.Key,
		} {
			if err := sys.WriteFile(file, pem); err != nil {
				return err
			}
		}
	}
	if err := os.RemoveAll(paths.Nodes()); err != nil {
		return err
	}
	// this also syncs the directory, and with it the renames
	return nodeconfig.SaveJSON(paths.Membership(), p.Membership)
}

func swapStores(paths nodeconfig.Paths) error {
	if _, err := os.Lstat(staged(paths)); errors.Is(err, fs.ErrNotExist) {
		return nil // already swapped
	}
	if _, err := os.Lstat(paths.StoreData()); err == nil {
		if err := os.RemoveAll(OldStore(paths)); err != nil {
			return err
		}
		if err := os.Rename(paths.StoreData(), OldStore(paths)); err != nil {
			return err
		}
	}
	return os.Rename(staged(paths), paths.StoreData())
}

// finish deletes the journal, so that no later start repeats the takeover.
func finish(paths nodeconfig.Paths) error {
	if err := os.RemoveAll(journal(paths)); err != nil {
		return err
	}
	dir, err := os.Open(paths.State)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
