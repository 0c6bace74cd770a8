package etcd

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"sauh.dev/sauh/internal/cluster/store/etcd/boltfile"
)

// ErrDamaged means that a member cannot run on its data directory and must be replaced. It may have forgotten votes
// and acknowledged writes, so it must never start again under its member ID. The error is a [*DamageError].
var ErrDamaged = errors.New("the configuration store is damaged")

// DamageError names the damaged file.
type DamageError struct {
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

func (e *DamageError) Error() string {
	return fmt.Sprintf("this node's copy of the configuration store is damaged: %s: %s", e.Path, e.Reason)
}

// Is makes errors.Is(err, ErrDamaged) true.
func (e *DamageError) Is(target error) bool { return target == ErrDamaged }

// damageFile is a file in the data directory. It records damage that only a running member can detect.
const damageFile = "damaged.json"

// recordDamage makes every later Check of dir return damage.
func recordDamage(dir string, damage *DamageError) error {
	text, err := json.Marshal(damage)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, damageFile), text, 0o600)
}

// Check reads a data directory without changing it, and returns an error that matches [ErrDamaged] if etcd would crash
// on it or lose its state. hasRun is [Config.HasRun]. The directory of a running member is not examined.
func Check(dir string, hasRun bool) error {
	if text, err := os.ReadFile(filepath.Join(dir, damageFile)); err == nil {
		damage := &DamageError{Path: dir, Reason: "the member found damage while it was running"}
		_ = json.Unmarshal(text, damage) // the file may be incomplete
		return damage
	}
	db, logDir := datadir.ToBackendFileName(dir), datadir.ToWALDir(dir)
	if _, err := os.Stat(dir); err != nil && hasRun {
		return asDamage(dir, err)
	}
	applied, dbErr := checkDB(db)
	if errors.Is(dbErr, boltfile.ErrInUse) {
		return nil
	}
	if !hasData(dir) {
		if !hasRun && applied == 0 {
			return nil // new, or interrupted before it had a log
		}
		if _, err := os.ReadDir(logDir); err != nil {
			return asDamage(logDir, err)
		}
		return &DamageError{Path: logDir, Reason: "the log files are missing"}
	}
	if dbErr != nil {
		return asDamage(db, dbErr)
	}
	snapshot, last, err := checkLog(logDir)
	if err != nil {
		return asDamage(logFileIn(logDir, err), err)
	}
	if applied < snapshot {
		return checkReceivedSnapshot(dir, applied, snapshot)
	}
	// A follower that crashes between applying and logging an entry looks the same. Replacing it is safe: a majority
	// has every applied entry in its log.
	if applied > last {
		return &DamageError{
			Path: logDir, Reason: fmt.Sprintf("the log ends at entry %d, but entry %d was applied", last, applied),
		}
	}
	return nil
}

// checkReceivedSnapshot examines the leader's snapshot with which etcd replaces a database that is older than the log.
func checkReceivedSnapshot(dir string, applied, snapshot uint64) error {
	path := filepath.Join(datadir.ToSnapDir(dir), fmt.Sprintf("%016x.snap.db", snapshot))
	_, err := checkDB(path)
	if errors.Is(err, fs.ErrNotExist) {
		reason := fmt.Sprintf("it ends at entry %d, but the log begins after entry %d", applied, snapshot)
		return &DamageError{Path: datadir.ToBackendFileName(dir), Reason: reason}
	}
	return asDamage(path, err)
}

// asDamage classifies an error of reading path. A lack of permissions, memory or file descriptors is not damage.
func asDamage(path string, err error) error {
	var errno syscall.Errno
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return &DamageError{Path: path, Reason: "it is missing"}
	case !errors.As(err, &errno):
		return &DamageError{Path: path, Reason: err.Error()}
	case errno == syscall.EIO, errno == syscall.EUCLEAN, errno == syscall.EBADMSG, errno == syscall.EISDIR,
		errno == syscall.ENOTDIR:
		return &DamageError{Path: path, Reason: errno.Error()}
	}
	return fmt.Errorf("check %s: %w", path, err)
}

// checkDB verifies a database's pages and the records that etcd decodes, and returns the last applied log entry.
func checkDB(path string) (applied uint64, err error) {
	err = boltfile.Walk(path, func(bucket string, key, value []byte) error {
		switch bucket {
		case schema.Key.String():
			return checkRevision(key, value)
		case schema.Members.String():
			if !json.Valid(value) {
				return fmt.Errorf("the record of member %q is corrupt", key)
			}
		case schema.Meta.String():
			if bytes.Equal(key, schema.MetaConsistentIndexKeyName) && len(value) == 8 {
				applied = binary.BigEndian.Uint64(value)
			}
		}
		return nil
	})
	return applied, err
}

// checkRevision verifies one version of a key. Its database key is the revision, '_' and a sequence number, and ends
// in one more byte for a deletion.
func checkRevision(key, value []byte) error {
	const size = 8 + 1 + 8
	if len(key) < size || len(key) > size+1 || key[8] != '_' {
		return fmt.Errorf("the key %x is not a revision", key)
	}
	revision := int64(binary.BigEndian.Uint64(key))
	var kv mvccpb.KeyValue
	if err := proto.Unmarshal(value, &kv); err != nil || len(kv.Key) == 0 ||
		len(key) == size && kv.ModRevision != revision {
		return fmt.Errorf("the record of revision %d is corrupt", revision)
	}
	return nil
}

// checkLog reads the write-ahead log as etcd will, and returns the entry after which it begins and its last one. A torn
// last record is what a power loss leaves: it was never acknowledged, and etcd removes it.
func checkLog(dir string) (snapshot, last uint64, err error) {
	defer func() {
		if r := recover(); r != nil { // etcd panics on records that it cannot decode
			err = fmt.Errorf("%v", r)
		}
	}()
	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), dir)
	if err != nil {
		return 0, 0, err
	}
	if len(snapshots) == 0 {
		return 0, 0, errors.New("the beginning of the log is missing")
	}
	start := snapshots[len(snapshots)-1]
	log, err := wal.OpenForRead(zap.NewNop(), dir, start)
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = log.Close() }() // it was only read
	_, state, entries, err := log.ReadAll()
	if err != nil {
		return 0, 0, err
	}
	last = start.GetIndex() + uint64(len(entries))
	if state.GetCommit() > last {
		return 0, 0, fmt.Errorf("the log ends at entry %d, but entry %d was committed", last, state.GetCommit())
	}
	return start.GetIndex(), last, nil
}

// logFileIn returns the log file that err mentions, or else the directory.
func logFileIn(dir string, err error) string {
	return filepath.Join(dir, regexp.MustCompile(`[0-9a-f]{16}-[0-9a-f]{16}\.wal`).FindString(err.Error()))
}

// damageIn returns the damage that a fatal message of etcd reports and that Check cannot see, or nil.
func damageIn(dir, message string, cause error) *DamageError {
	var errno syscall.Errno
	switch {
	case strings.HasPrefix(message, "tocommit("):
		return &DamageError{
			Path: datadir.ToWALDir(dir), Reason: "the log lacks entries that this member had acknowledged",
		}
	case message == "failed to read WAL, cannot be repaired" && cause != nil && !errors.As(cause, &errno):
		return &DamageError{Path: logFileIn(datadir.ToWALDir(dir), cause), Reason: cause.Error()}
	case message == "range failed to find revision pair",
		strings.HasPrefix(message, "'put' with an unexpected smaller revision"):
		return &DamageError{Path: datadir.ToBackendFileName(dir), Reason: "its records are inconsistent"}
	}
	return nil
}
