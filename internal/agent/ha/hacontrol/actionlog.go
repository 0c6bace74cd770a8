package hacontrol

import (
	"log/slog"
	"maps"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/ha"
)

const (
	// repeatAfter is the minimum interval between two warnings about the same error of an action.
	repeatAfter = 10 * time.Minute
	// seriesGap is the time without a failure after which a series of failures ends. It is longer than any backoff.
	seriesGap = time.Minute
	// maxQuietConflicts is how many consecutive conflicts count as ordinary races between nodes, and cause no warning.
	maxQuietConflicts = 8
)

// actionLog logs the outcomes of actions. It is safe for concurrent use.
type actionLog struct {
	log *slog.Logger

	mu      sync.Mutex
	failing map[string]*failures // by the action's key; guarded by mu
}

// failures is a series of failed attempts.
type failures struct {
	count  int
	last   time.Time
	logged map[string]time.Time // when each error was logged, by ha.ErrorClass (its text without numbers)
}

// LogAction returns a function that logs the outcome of an action, and each of its errors only once in a while.
func LogAction(log *slog.Logger) func(ha.Action, error) {
	return (&actionLog{log: log, failing: map[string]*failures{}}).record
}

func (l *actionLog) record(a ha.Action, err error) {
	_, isStatusWrite := a.(ha.SetStatus)
	_, isPowerQuery := a.(ha.QueryPower) // the fencer logs its errors
	switch attempts, warn := l.count(a, err); {
	case err == nil && (isStatusWrite || isPowerQuery):
		l.log.Debug("ha: action completed", "why", a.Why())
	case err == nil:
		l.log.Info("ha: action completed", "why", a.Why())
	case warn && !isPowerQuery:
		l.log.Warn("ha: action failed", "why", a.Why(), "err", err, "attempts", attempts)
	default:
		l.log.Debug("ha: action failed", "why", a.Why(), "err", err, "attempts", attempts)
	}
}

// count returns how often the action has failed in a row, and whether its error is worth a warning.
func (l *actionLog) count(a ha.Action, err error) (attempts int, warn bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		delete(l.failing, a.Key())
		return 0, false
	}
	now, f := time.Now(), l.failing[a.Key()]
	if f == nil || now.Sub(f.last) > seriesGap {
		f = &failures{logged: map[string]time.Time{}}
		l.failing[a.Key()] = f
	}
	f.count, f.last = f.count+1, now
	maps.DeleteFunc(f.logged, func(_ string, at time.Time) bool { return now.Sub(at) >= repeatAfter })
	kind := ha.ErrorClass(err.Error())
	if _, known := f.logged[kind]; known || FailKind(err) == ha.FailConflict && f.count <= maxQuietConflicts {
		return f.count, false
	}
	f.logged[kind] = now
	return f.count, true
}
