package rest

import "sauh.dev/sauh/internal/api"

// LogPage returns the numbered lines that the parameters start and limit select, with the total. A limit of 0 selects
// all lines.
func LogPage[T any](entries []T, a Args, defaultLimit int64, text func(T) string) any {
	start, limit := a.Int("start", 0), a.Int("limit", defaultLimit)
	lines := []api.LogLine{}
	for i, e := range entries {
		if int64(i) >= start && (limit == 0 || int64(len(lines)) < limit) {
			lines = append(lines, api.LogLine{N: i + 1, T: text(e)})
		}
	}
	return WithTotal(lines, len(entries))
}
