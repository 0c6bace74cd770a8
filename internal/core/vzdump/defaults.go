package vzdump

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
)

// DefaultsFile holds the cluster's defaults for backup runs. Its name is relative to the configuration directory.
const DefaultsFile = "vzdump.conf"

var (
	defaultsLine = regexp.MustCompile(`^([a-z][a-z0-9_-]*):\s*(.*)$`)
	quotedWord   = regexp.MustCompile(`"([^"]*)"|'([^']*)'|(\S+)`)
)

// ParseDefaults reads [DefaultsFile], and names its settings that have no effect. Errors are *model.InvalidError.
func ParseDefaults(data []byte) (defaults map[string]string, warnings []string, err error) {
	if data, err = textfile.Settings(data); err != nil {
		return nil, nil, err
	}
	defaults, lines := map[string]string{}, map[string]int{}
	for i, line := range strings.Split(string(data), "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		m := defaultsLine.FindStringSubmatch(line)
		if m == nil {
			return nil, nil, &model.InvalidError{Param: "line", Line: i + 1, Msg: `expected "option: value"`}
		}
		key, value := m[1], m[2]
		switch lines[key] = i + 1; {
		case slices.Contains([]string{"vmid", "pool", "all", "exclude", "node", "stop", "stdout", "job-id"}, key):
			warnings = append(warnings, key+" has no effect: it cannot have a default; set it in a job")
		case key == ExcludePath:
			for _, word := range quotedWord.FindAllStringSubmatch(value, -1) {
				defaults[key] = joinLines(defaults[key], word[1]+word[2]+word[3])
			}
		default:
			defaults[key] = value
		}
	}
	if defaults["storage"] != "" && defaults["dumpdir"] != "" {
		warnings = append(warnings, "dumpdir has no effect: storage is set too")
		delete(defaults, "dumpdir")
	}
	o, err := parseSettings(defaults)
	if err != nil {
		return nil, nil, atLine(err, func(key string) int { return lines[key] })
	}
	return defaults, append(warnings, o.Warnings...), nil
}

// NodeDefaults are the defaults of one node, which take precedence over the cluster's.
type NodeDefaults struct {
	Values map[string]string
	// Warnings name the settings that Values lacks because they have no effect. Skipped says what is not applied.
	Warnings, Skipped []string
}

// applyAll is the option with which a node's file opts in to the settings of [needsOptIn].
const applyAll = "apply-all"

// needsOptIn reports whether a setting decides what is backed up or kept and where, what runs, or who is notified.
// Earlier releases ignored the node's file, and merely upgrading must change none of that.
func needsOptIn(key string) bool {
	return slices.Contains([]string{
		"prune-backups", "remove", "protected", "storage", "dumpdir", "fleecing", "script", "mode", ExcludePath,
		"stdexcludes", "mailto", "mailnotification", "notification-mode",
	}, key)
}

// applyOptIn blanks the lines of applyAll and, unless it is on, those that need it. It says which of these it skipped.
func applyOptIn(lines []string) (skipped []string) {
	optedIn, held := false, map[int]string{}
	for i, line := range lines {
		values, _, _ := ParseDefaults([]byte(line)) // the caller reports an invalid line
		for key, value := range values {
			if key == applyAll {
				optedIn, _ = ParseBool(value)
				lines[i] = ""
			} else if needsOptIn(key) {
				held[i] = key
			}
		}
	}
	if optedIn {
		return nil
	}
	for _, i := range slices.Sorted(maps.Keys(held)) {
		lines[i] = ""
		skipped = append(skipped, fmt.Sprintf("line %d is skipped: %s has no effect until you check the file and add "+
			"the line '%s: 1', which also affects existing jobs", i+1, held[i], applyAll))
	}
	return skipped
}

// ParseNodeDefaults reads a node's /etc/vzdump.conf. Nothing checks that file when it is saved, so an invalid line is
// skipped, as in Proxmox VE.
func ParseNodeDefaults(data []byte) NodeDefaults {
	text, err := textfile.Settings(data)
	if err != nil {
		return UnreadableDefaults(err)
	}
	lines := strings.Split(string(text), "\n")
	d := NodeDefaults{Skipped: applyOptIn(lines)}
	for i, line := range lines {
		_, _, err := ParseDefaults([]byte(line))
		invalid, ok := errors.AsType[*model.InvalidError](err)
		if !ok {
			continue
		}
		skipped := fmt.Sprintf("line %d is skipped: %s: %s", i+1, invalid.Param, invalid.Msg)
		if lines[i] = ""; strings.HasPrefix(line, "prune-backups") { // the cluster's retention may keep less
			lines[i], skipped = "prune-backups: "+keepEverything, skipped+"; "+keepEverything+" applies instead"
		}
		d.Skipped = append(d.Skipped, skipped)
	}
	if d.Values, d.Warnings, err = ParseDefaults([]byte(strings.Join(lines, "\n"))); err != nil {
		return UnreadableDefaults(err)
	}
	o, _ := parseSettings(d.Values) // ParseDefaults has checked them
	d.Warnings = slices.DeleteFunc(d.Warnings, func(w string) bool { return slices.Contains(o.Warnings, w) })
	return d
}

const keepEverything = "keep-all=1"

// UnreadableDefaults returns the defaults for a node whose file cannot be read, so that even its retention is unknown.
func UnreadableDefaults(cause error) NodeDefaults {
	return NodeDefaults{
		Values: map[string]string{"prune-backups": keepEverything},
		Skipped: []string{
			fmt.Sprintf("the file is skipped: %v; prune-backups %s applies instead", cause, keepEverything),
		},
	}
}

// atLine adds the line of its parameter to a *model.InvalidError.
func atLine(err error, line func(key string) int) error {
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
		return &model.InvalidError{Param: invalid.Param, Line: line(invalid.Param), Msg: invalid.Msg}
	}
	return err
}

func joinLines(a, b string) string { return strings.Trim(a+"\n"+b, "\n") }

// Override returns defaults with the values of params. Exclusions add up, and a target replaces one of either kind.
func Override(defaults, params map[string]string) map[string]string {
	all := map[string]string{}
	maps.Copy(all, defaults)
	if params["storage"] != "" || params["dumpdir"] != "" {
		delete(all, "storage")
		delete(all, "dumpdir")
	}
	for key, value := range params {
		if key == ExcludePath {
			value = joinLines(all[key], value)
		}
		if value != "" {
			all[key] = value
		}
	}
	return all
}

// WithDefaults completes params with the result of [ParseDefaults] and the retention of the target storage, which takes
// precedence over the file's.
func WithDefaults(params, defaults map[string]string, retention func(storage string) string) map[string]string {
	all := Override(defaults, params)
	if all["storage"] == "" && all["dumpdir"] == "" {
		all["storage"] = DefaultStorage
	}
	if own := retention(all["storage"]); own != "" && params["prune-backups"] == "" {
		all["prune-backups"] = own
	}
	return all
}
