package ha

import (
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// The compatibility level is a number that rises with each release. An agent publishes it in its node's record. Sauh
// 0.1.0a has level 2, and 0.1.0b has level 5.
const (
	// Level is that of this release.
	Level = 9
	// MinLevel is that of the previous release, the only other one that can run in a cluster with this one.
	MinLevel = 8
	// MinRelease is the version that has MinLevel.
	MinRelease = "0.2.0"
)

// CheckLevels returns an error that names the nodes whose last agent is too old to share a cluster with this release.
// Offline nodes are checked too, because they can return at any time, but nodes that were declared lost are not. The
// caller adds the remedy. Errors: model.ErrConflict.
func CheckLevels(nodes ...model.Node) error {
	var names []string
	for _, n := range nodes {
		if n.Level < MinLevel && !n.Lost {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return model.Errorf(model.ErrConflict, "%s last ran a release before Sauh %s, which cannot run beside this one",
		strings.Join(names, ", "), MinRelease)
}
