package maintenance

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// outcomes tracks the guests of one drain.
type outcomes struct {
	node string

	mu sync.Mutex // guards the rest
	// stayReasons says why a guest could not leave, and stopped why one is down after a migration that the drain
	// started.
	stayReasons, stopped map[model.VMID]string
	// migrating are the guests that the drain is migrating.
	migrating map[model.VMID]bool
	// earlierFailures has, for each HA-managed guest that the drain tracks, the number of HA migrations that had failed
	// before the drain.
	earlierFailures map[model.VMID]int
}

func newOutcomes(node string) *outcomes {
	return &outcomes{
		node: node, stayReasons: map[model.VMID]string{}, stopped: map[model.VMID]string{},
		migrating: map[model.VMID]bool{}, earlierFailures: map[model.VMID]int{},
	}
}

var errLeftStopped = errors.New("is stopped after a failed migration")

func (s *outcomes) begin(id model.VMID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.migrating[id] = true
}

func (s *outcomes) inTransit() []model.VMID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.migrating))
}

func (s *outcomes) record(id model.VMID, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.migrating, id)
	if err != nil {
		s.stayReasons[id] = err.Error()
	}
	if errors.Is(err, errLeftStopped) {
		s.stopped[id] = err.Error()
	}
}

func (s *outcomes) stayReason(id model.VMID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stayReasons[id]
}

// track records an HA-managed guest that is still on the node, and why HA cannot migrate it. Failures from before the
// drain do not count, because their cause may have been fixed. The reason is kept while HA retries.
func (s *outcomes) track(id model.VMID, assessment ha.Assessment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := assessment.Progress(id, s.node)
	if before, known := s.earlierFailures[id]; !known || p.MoveFailures < before {
		s.earlierFailures[id] = p.MoveFailures
	} else if p.MoveFailures > before && p.Stuck != "" {
		s.stayReasons[id] = p.Stuck
	}
}

// downGuests lists the guests that have stopped on this node and are not running on another. starting reports whether
// HA may still start one of them.
func (s *outcomes) downGuests(
	assessment ha.Assessment, remaining map[model.VMID]string,
) (down map[model.VMID]string, starting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	down = maps.Clone(s.stopped)
	for id := range s.earlierFailures {
		if _, here := remaining[id]; here {
			continue
		}
		if p := assessment.Progress(id, s.node); p.Down != "" {
			down[id], starting = fmt.Sprintf("guest %s: %s", id, p.Down), starting || !p.Final
		}
	}
	return down, starting
}

// remainError says that guests still run on the node, and that none is down.
type remainError struct{ error }

func (e remainError) Unwrap() error { return e.error }

// OnlyGuestsRemain reports whether a drain has failed only because running guests could not leave.
func OnlyGuestsRemain(err error) bool {
	_, remain := errors.AsType[remainError](err)
	return remain
}

// drainError returns an error that names each guest that has stayed or is down, or nil if there is none.
func drainError(node string, remaining, down map[model.VMID]string) error {
	switch {
	case len(remaining)+len(down) == 0:
		return nil
	case len(down) == 0:
		return remainError{stayingError(node, remaining)}
	}
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(down)) {
		parts = append(parts, down[id])
	}
	if len(remaining) > 0 {
		parts = append(parts, stayingError(node, remaining).Error())
	}
	return model.Errorf(model.ErrUnavailable, "%d guest(s) are down after the drain of %s: %s",
		len(down), node, strings.Join(parts, "; "))
}

func stayingError(node string, remaining map[model.VMID]string) error {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(remaining)) {
		why := cmp.Or(remaining[id], "HA is not migrating it, see `sauh ha explain "+id.String()+"`")
		parts = append(parts, fmt.Sprintf("guest %s: %s", id, why))
	}
	return model.Errorf(model.ErrUnavailable, "%d guest(s) remain on %s, which is in maintenance mode: %s",
		len(remaining), node, strings.Join(parts, "; "))
}
