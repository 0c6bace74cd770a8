package etcd

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/testutil"
)

const sampleKeys = 40

// stoppedMember is the data of a member that wrote sampleKeys keys, and its database from before that.
type stoppedMember struct {
	cfg   Config
	oldDB []byte
}

func newStoppedMember(t *testing.T) stoppedMember {
	t.Helper()
	c := newCluster(t, 1)
	c.start(t, 0)
	<-c.servers[0].Ready()
	c.stop(t, 0)
	m := stoppedMember{cfg: c.configs[0], oldDB: mustRead(t, datadir.ToBackendFileName(c.configs[0].DataDir))}
	c.start(t, 0)
	for i := range sampleKeys {
		key := fmt.Sprint("sample/", i)
		txn := store.Txn{
			If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, bytes.Repeat([]byte("v"), 20*i*i))},
		}
		if _, err := c.servers[0].Txn(t.Context(), txn); err != nil {
			t.Fatal(err)
		}
	}
	c.stop(t, 0)
	m.cfg.HasRun = true
	return m
}

// clone returns the configuration of a copy of the data, with the paths of its database and its log file.
func (m stoppedMember) clone(t *testing.T) (cfg Config, db, log string) {
	t.Helper()
	cfg = m.cfg
	cfg.DataDir = filepath.Join(t.TempDir(), "etcd")
	noError(t, os.CopyFS(cfg.DataDir, os.DirFS(m.cfg.DataDir)))
	noError(t, os.Chmod(cfg.DataDir, 0o700))
	log = filepath.Join(datadir.ToWALDir(cfg.DataDir), "0000000000000000-0000000000000000.wal")
	return cfg, datadir.ToBackendFileName(cfg.DataDir), log
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustRead(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	noError(t, err)
	return b
}

func overwrite(t *testing.T, path string, offset int, with []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	noError(t, err)
	_, err = f.WriteAt(with, int64(offset))
	noError(t, errors.Join(err, f.Close()))
}

// logEnd is the offset after the last record of a log file.
func logEnd(t *testing.T, path string) int {
	t.Helper()
	return (len(bytes.TrimRight(mustRead(t, path), "\x00")) + 7) &^ 7
}

// snapshotLog records a snapshot at the end of the log, and returns its index.
func snapshotLog(t *testing.T, dir string) uint64 {
	t.Helper()
	log, err := wal.Open(zap.NewNop(), datadir.ToWALDir(dir), &walpb.Snapshot{
		Index: new(uint64(0)), Term: new(uint64(0)),
	})
	noError(t, err)
	_, state, entries, err := log.ReadAll()
	noError(t, err)
	last := entries[state.GetCommit()-1]
	noError(t, log.SaveSnapshot(&walpb.Snapshot{Index: last.Index, Term: last.Term, ConfState: &raftpb.ConfState{}}))
	noError(t, log.Close())
	return last.GetIndex()
}

func receivedSnapshot(dir string, index uint64) string {
	return filepath.Join(datadir.ToSnapDir(dir), fmt.Sprintf("%016x.snap.db", index))
}

func TestStartChecksTheDataDirectory(t *testing.T) {
	t.Parallel()
	m := newStoppedMember(t)
	junk := bytes.Repeat([]byte{0xa5}, 1<<20)

	// Each case returns the path that the error must name.
	for name, damage := range map[string]func(t *testing.T, dir, db, log string) string{
		"truncated database": func(t *testing.T, _, db, _ string) string {
			noError(t, os.Truncate(db, 20000))
			return db
		},
		"empty database":   func(t *testing.T, _, db, _ string) string { noError(t, os.Truncate(db, 0)); return db },
		"missing database": func(t *testing.T, _, db, _ string) string { noError(t, os.Remove(db)); return db },
		"zeroed database": func(t *testing.T, _, db, _ string) string {
			overwrite(t, db, 0, make([]byte, 1<<20))
			return db
		},
		"garbled pages":     func(t *testing.T, _, db, _ string) string { overwrite(t, db, 8192, junk); return db },
		"missing directory": func(t *testing.T, dir, _, _ string) string { noError(t, os.RemoveAll(dir)); return dir },
		"missing log": func(t *testing.T, _, _, log string) string {
			noError(t, os.Remove(log))
			return filepath.Dir(log)
		},
		"empty log": func(t *testing.T, _, _, log string) string {
			noError(t, os.Truncate(log, 0))
			return filepath.Dir(log)
		},
		"truncated log": func(t *testing.T, _, _, log string) string {
			noError(t, os.Truncate(log, int64(logEnd(t, log)/2)))
			return filepath.Dir(log)
		},
		"garbled log": func(t *testing.T, _, _, log string) string {
			overwrite(t, log, bytes.Index(mustRead(t, log), []byte("vvvvvvvv")), junk[:4])
			return log
		},
		"database older than the log": func(t *testing.T, dir, db, _ string) string {
			snapshotLog(t, dir)
			noError(t, os.WriteFile(db, m.oldDB, 0o600))
			return db
		},
		"garbled snapshot from the leader": func(t *testing.T, dir, db, _ string) string {
			received := receivedSnapshot(dir, snapshotLog(t, dir))
			noError(t, errors.Join(os.WriteFile(db, m.oldDB, 0o600), os.WriteFile(received, junk, 0o600)))
			return received
		},
		"found while running": func(t *testing.T, dir, _, log string) string {
			if err := (exitHook{dir: dir}).explain("tocommit(9) is out of range [lastIndex(7)].",
				nil); !errors.Is(err, ErrDamaged) {
				t.Errorf("cause of the exit: %v", err)
			}
			return filepath.Dir(log)
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, db, log := m.clone(t)
			want := damage(t, cfg.DataDir, db, log)
			for range 2 { // the first attempt must not hide the damage
				_, err := Start(t.Context(), cfg)
				if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), want+": ") {
					t.Fatalf("got %v, want ErrDamaged naming %s", err, want)
				}
			}
		})
	}

	for name, harmless := range map[string]func(t *testing.T, dir, db, log string){
		"torn last record": func(t *testing.T, _, _, log string) {
			overwrite(t, log, logEnd(t, log), append([]byte{0, 8, 0, 0, 0, 0, 0, 0}, junk[:100]...))
		},
		"one torn header":     func(t *testing.T, _, db, _ string) { overwrite(t, db, 20, junk[:20]) },
		"database behind log": func(t *testing.T, _, db, _ string) { noError(t, os.WriteFile(db, m.oldDB, 0o600)) },
		"garbled raft snapshot": func(t *testing.T, dir, _, _ string) { // etcd writes these files and never reads them
			name := fmt.Sprintf("%016x-%016x.snap", 3, snapshotLog(t, dir))
			noError(t, os.WriteFile(filepath.Join(datadir.ToSnapDir(dir), name), junk, 0o600))
		},
		"snapshot not installed yet": func(t *testing.T, dir, db, _ string) {
			noError(t, os.Rename(db, receivedSnapshot(dir, snapshotLog(t, dir))))
			noError(t, os.WriteFile(db, m.oldDB, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, db, log := m.clone(t)
			harmless(t, cfg.DataDir, db, log)
			s, err := Start(t.Context(), cfg)
			noError(t, err)
			defer s.Close()
			s.timeout = hangTimeout
			if kvs, _, err := s.List(t.Context(), "sample/", store.Linearizable); len(kvs) != sampleKeys {
				t.Errorf("got %d keys and %v, want %d", len(kvs), err, sampleKeys)
			}
		})
	}

	t.Run("random damage never crashes the check", func(t *testing.T) {
		_, db, _ := m.clone(t)
		good, random, found := bytes.TrimRight(mustRead(t, db), "\x00"), rand.New(rand.NewPCG(testutil.Seed(t), 0)), 0
		for range 300 {
			at := random.IntN(len(good)/4096)*4096 + random.IntN(64)
			overwrite(t, db, at, []byte{byte(random.Uint32())})
			if _, err := checkDB(db); err != nil {
				found++
			}
			overwrite(t, db, at, good[at:at+1])
		}
		if found == 0 {
			t.Error("no damage was found")
		}
	})
}

func TestAnInterruptedFirstStartIsNotDamage(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	dir := c.configs[0].DataDir
	noError(t, os.MkdirAll(datadir.ToSnapDir(dir), 0o700))
	noError(t, os.WriteFile(datadir.ToBackendFileName(dir), make([]byte, 5000), 0o600))
	c.start(t, 0)
	<-c.servers[0].Ready()
	if err := Check(dir, true); err != nil {
		t.Errorf("the directory of a running member: %v", err)
	}
}

func TestAFullDiskIsNotDamage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cause := []zap.Field{zap.Error(&os.PathError{Op: "write", Path: "db", Err: syscall.ENOSPC})}
	if err := (exitHook{dir: dir}).explain("failed to read WAL, cannot be repaired",
		cause); !errors.Is(err, ErrDiskFull) {
		t.Errorf("got %v, want ErrDiskFull", err)
	}
	noError(t, Check(dir, false))
}

func TestAMemberWithAGarbledValueStopsAndReportsDamageAtItsNextStart(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start(t, 0, 1, 2)
	<-c.servers[2].Ready()
	txn := store.Txn{If: []store.Cond{{Key: "k"}}, Then: []store.Op{store.Put("k", []byte("original value"))}}
	_, err := c.servers[2].Txn(t.Context(), txn)
	noError(t, err)
	c.stop(t, 2)
	db := datadir.ToBackendFileName(c.configs[2].DataDir)
	noError(t, os.WriteFile(db, bytes.ReplaceAll(mustRead(t, db), []byte("original"), []byte("garbled!")), 0o600))
	c.start(t, 2)
	testutil.Eventually(t, "the member stops", func() bool { return errors.Is(c.servers[2].Err(), ErrDamaged) })
	c.stop(t, 2)
	if _, err := Start(t.Context(), c.configs[2]); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), db) {
		t.Errorf("got %v, want ErrDamaged naming %s", err, db)
	}
	for _, s := range c.servers[:2] {
		if differs, _ := s.differsFromMajority(); differs || s.Err() != nil {
			t.Errorf("%s is reported as damaged: %v", s.name, s.Err())
		}
	}
}
