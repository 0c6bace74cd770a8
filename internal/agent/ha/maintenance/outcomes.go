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
	// why says why a guest could not leave, and stopped why one is down after the drain's own migration.
	why, stopped map[model.VMID]string
	// sending are the guests that the drain is migrating.
	sending map[model.VMID]bool
	// followed has the number of HA moves of each guest that had failed before the drain.
	followed map[model.VMID]int
}

func newOutcomes(node string) *outcomes {
	return &outcomes{
		node: node, why: map[model.VMID]string{}, stopped: map[model.VMID]string{},
		sending: map[model.VMID]bool{}, followed: map[model.VMID]int{},
	}
}

var errLeftStopped = errors.New("is stopped after a failed migration")

func (s *outcomes) begin(id model.VMID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sending[id] = true
}

func (s *outcomes) inTransit() []model.VMID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.sending))
}

func (s *outcomes) record(id model.VMID, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sending, id)
	if err != nil {
		s.why[id] = err.Error()
	}
	if errors.Is(err, errLeftStopped) {
		s.stopped[id] = err.Error()
	}
}

func (s *outcomes) of(id model.VMID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.why[id]
}

// follow records a guest that is still on the node, and why HA cannot move it. Failures from before the drain do not
// count, because their cause may have been fixed. The reason is kept while HA retries.
func (s *outcomes) follow(id model.VMID, assessment ha.Assessment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := assessment.Progress(id, s.node)
	if before, known := s.followed[id]; !known || p.MoveFailures < before {
		s.followed[id] = p.MoveFailures
	} else if p.MoveFailures > before && p.Stuck != "" {
		s.why[id] = p.Stuck
	}
}

// down lists the guests that no longer run on the node, and not on another either. starting reports whether HA may
// still start one of them.
func (s *outcomes) down(
	assessment ha.Assessment, left map[model.VMID]string,
) (down map[model.VMID]string, starting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	down = maps.Clone(s.stopped)
	for id := range s.followed {
		if _, here := left[id]; here {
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

// failure names each guest that has stayed or is down; nil if there is none.
func failure(node string, left, down map[model.VMID]string) error {
	switch {
	case len(left)+len(down) == 0:
		return nil
	case len(down) == 0:
		return remainError{staying(node, left)}
	}
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(down)) {
		parts = append(parts, down[id])
	}
	if len(left) > 0 {
		parts = append(parts, staying(node, left).Error())
	}
	return model.Errorf(model.ErrUnavailable, "%d guest(s) are down after the drain of %s: %s",
		len(down), node, strings.Join(parts, "; "))
}

func staying(node string, left map[model.VMID]string) error {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(left)) {
		why := cmp.Or(left[id], "HA is not migrating it, see `sauh ha explain "+id.String()+"`")
		parts = append(parts, fmt.Sprintf("guest %s: %s", id, why))
	}
	return model.Errorf(model.ErrUnavailable, "%d guest(s) remain on %s, which is in maintenance mode: %s",
		len(left), node, strings.Join(parts, "; "))
}
