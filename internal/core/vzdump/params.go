package vzdump

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// DefaultStorage receives the backups of a run that names no target.
const DefaultStorage = "local"

// ExcludePath is the only parameter with several values. A line break separates them.
const ExcludePath = "exclude-path"

const (
	maxThreads = 256
	// maxMinutes, about 19 years, keeps a wait within a time.Duration.
	maxMinutes = 9999999
)

// Kind is the type of a parameter's value.
type Kind int

// The kinds.
const (
	Text Kind = iota
	Boolean
	Integer
	// Properties is a property string, such as "keep-last=3,keep-daily=7".
	Properties
)

// Params returns the parameters that a backup run and a backup job have in common.
func Params() map[string]Kind {
	return map[string]Kind{
		"all": Boolean, "bwlimit": Integer, "compress": Text, "dumpdir": Text, "exclude": Text, ExcludePath: Text,
		"fleecing": Properties, "ionice": Integer, "lockwait": Integer, "mailnotification": Text, "mailto": Text,
		"mode": Text, "node": Text, "notes-template": Text, "notification-mode": Text,
		"pbs-change-detection-mode": Text, "performance": Properties, "pigz": Integer, "pool": Text,
		"protected": Boolean, "prune-backups": Properties, "quiet": Boolean, "remove": Boolean, "script": Text,
		"stdexcludes": Boolean, "stop": Boolean, "stopwait": Integer, "storage": Text, "tmpdir": Text, "vmid": Text,
		"zstd": Integer,
	}
}

// Defaults returns the values that apply to parameters that are not set.
func Defaults() map[string]string {
	return map[string]string{
		"all": "0", "compress": "0", "ionice": "7", "lockwait": "180", "mailnotification": "always", "mode": "snapshot",
		"notification-mode": "auto", "pigz": "0", "quiet": "0", "remove": "1", "stdexcludes": "1", "stop": "0",
		"stopwait": "10", "zstd": "0",
	}
}

// ParseOptions validates the parameters of vzdump and applies the defaults. An empty value counts as not set. The
// parameters "node" and "quiet" are the caller's concern. Errors are *model.InvalidError.
func ParseOptions(params map[string]string) (Options, error) {
	o, err := parseSettings(params)
	if err == nil && o.Empty() && !o.StopRunning {
		err = model.Invalidf("vmid", "property is missing; select guests with vmid, pool or all")
	}
	return o, err
}

// parseSettings is ParseOptions without the need for a selection.
func parseSettings(params map[string]string) (Options, error) {
	r := reader{values: Defaults()}
	for key, value := range params {
		if value != "" {
			r.values[key] = value
		}
	}
	o := Options{
		Selection:     r.selection(),
		Mode:          Mode(r.oneOf("mode", string(Snapshot), string(Suspend), string(Stop))),
		IONice:        int(r.integer("ionice", 0, 8)),
		Fleecing:      r.fleecing(),
		ExcludePaths:  r.excludePaths(),
		NotesTemplate: r.values["notes-template"],
		Protected:     r.boolean("protected"),
		Remove:        r.boolean("remove"),
		Prune:         r.values["prune-backups"],
		LockWait:      time.Duration(r.integer("lockwait", 0, maxMinutes)) * time.Minute,
		StopWait:      time.Duration(r.integer("stopwait", 0, maxMinutes)) * time.Minute,
		Script:        r.path("script"),
		JobID:         r.values["job-id"],
		StopRunning:   r.boolean("stop"),
		Notification:  r.notification(),
	}
	if r.boolean("stdout") {
		o.Stream = r.stream()
	} else {
		o.Storage, o.DumpDir = r.target()
	}
	o.Compression, o.Threads = r.compression()
	if r.has("bwlimit") {
		o.BandwidthKiB = new(r.integer("bwlimit", 0, math.MaxInt64>>10))
	}
	if _, err := ParseRetention(o.Prune); o.Prune != "" {
		r.keep(err)
	}
	r.keep(checkNotesTemplate(o.NotesTemplate))
	r.ineffective()
	o.Warnings = r.warnings
	return o, r.err
}

// reader converts parameters, and remembers the first error.
type reader struct {
	values   map[string]string
	warnings []string
	err      error
}

func (r *reader) has(key string) bool { return r.values[key] != "" }

func (r *reader) keep(err error) { r.err = cmp.Or(r.err, err) }

func (r *reader) fail(key, format string, args ...any) { r.keep(model.Invalidf(key, format, args...)) }

func (r *reader) ignore(what, why string) {
	r.warnings = append(r.warnings, what+" has no effect: "+why)
}

// ParseBool reads the spellings of a boolean that Proxmox VE accepts.
func ParseBool(text string) (value, ok bool) {
	switch strings.ToLower(text) {
	case "1", "yes", "on", "true":
		return true, true
	case "0", "no", "off", "false":
		return false, true
	}
	return false, false
}

func (r *reader) boolean(key string) bool {
	value, ok := ParseBool(r.values[key])
	if !ok && r.has(key) {
		r.fail(key, "%q is not a boolean; use 1 or 0", r.values[key])
	}
	return value
}

func (r *reader) integer(key string, least, most int64) int64 {
	n, err := strconv.ParseInt(r.values[key], 10, 64)
	if err != nil || n < least || n > most {
		r.fail(key, "%q is not an integer from %d to %d", r.values[key], least, most)
		return least
	}
	return n
}

func (r *reader) oneOf(key string, allowed ...string) string {
	if !slices.Contains(allowed, r.values[key]) {
		r.fail(key, "unknown value %q; use one of %s", r.values[key], strings.Join(allowed, ", "))
	}
	return r.values[key]
}

func (r *reader) path(key string) string {
	if !r.has(key) {
		return ""
	}
	if !path.IsAbs(r.values[key]) || strings.ContainsFunc(r.values[key], unicode.IsControl) {
		r.fail(key, "%q is not an absolute path", r.values[key])
	}
	return path.Clean(r.values[key])
}

func (r *reader) storageID(key, id string) string {
	if id != "" && pveconf.ValidateStorageID(id) != nil {
		r.fail(key, "%q is not a storage ID; see 'sauh storage list'", id)
	}
	return id
}

func (r *reader) guests(key string) (ids []model.VMID) {
	for _, word := range pveconf.SplitList(r.values[key]) {
		id, err := model.ParseVMID(word)
		if err != nil {
			r.fail(key, "%q is not a guest ID; use a list such as 100,101", word)
		}
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (r *reader) selection() Selection {
	s := Selection{VMIDs: r.guests("vmid"), Pool: r.values["pool"], All: r.boolean("all"), Exclude: r.guests("exclude")}
	for _, key := range []string{"all", "exclude", "pool"} {
		if len(s.VMIDs) > 0 && r.has(key) && (key != "all" || s.All) {
			r.fail(key, "option conflicts with option 'vmid'")
		}
	}
	if s.Pool != "" && s.All {
		r.ignore("all", "pool selects the guests")
	}
	s.All = s.Pool == "" && (s.All || len(s.Exclude) > 0)
	return s
}

func (r *reader) target() (storage, dumpDir string) {
	storage, dumpDir = r.storageID("storage", r.values["storage"]), r.path("dumpdir")
	switch {
	case dumpDir == "":
		storage = cmp.Or(storage, DefaultStorage)
	case storage != "":
		r.fail("dumpdir", "cannot use options 'storage' and 'dumpdir' at the same time")
	}
	return storage, dumpDir
}

func (r *reader) stream() string {
	socket, ok := StreamSocket(r.values["dumpdir"])
	switch {
	case !ok:
		r.fail("stdout", "option is only allowed on the command line interface; run vzdump on the guest's node")
	case r.has("storage"):
		r.fail("stdout", "cannot use options 'storage' and 'stdout' at the same time")
	}
	return socket
}

func (r *reader) compression() (name string, threads int) {
	zstd, pigz := r.integer("zstd", 0, maxThreads), r.integer("pigz", 0, maxThreads)
	if pigz == 1 { // in Proxmox VE, half of the cores
		pigz = 0
	}
	switch value := r.values["compress"]; value {
	case "0":
	case "gzip":
		return value, int(pigz)
	case "1":
		r.warnings = append(r.warnings, "compress=1 selects zstd; for Proxmox VE's meaning, use compress=lzo")
		fallthrough
	case "zstd":
		return "zstd", int(zstd)
	case "lzo":
		return value, 0
	default:
		r.fail("compress", "unknown value %q; use zstd, gzip, lzo, or 0 for none", value)
	}
	return "", 0
}

// ParseProperties parses the value of a parameter of the kind [Properties].
func ParseProperties(key, value string) (pveconf.Props, error) {
	f := map[string]pveconf.Format{
		"fleecing":    {Default: "enabled", Keys: []string{"enabled", "storage"}},
		"performance": {Keys: []string{"max-workers", "pbs-entries-max"}},
		"prune-backups": {Keys: []string{
			"keep-all", "keep-last", "keep-hourly", "keep-daily", "keep-weekly", "keep-monthly", "keep-yearly",
		}},
	}[key]
	return pveconf.ParseProps(key, f, value)
}

func (r *reader) fleecing() string {
	props, err := ParseProperties("fleecing", r.values["fleecing"])
	r.keep(err)
	if text, set := props.Get("enabled"); set {
		if enabled, ok := ParseBool(text); !ok {
			r.fail("fleecing", "enabled=%s is not a boolean; use 1 or 0", text)
		} else if !enabled {
			r.ignore("fleecing enabled=0", "fleecing is always on, so that a slow target cannot stall the guest")
		}
	}
	storage, _ := props.Get("storage")
	return r.storageID("fleecing", storage)
}

func standardExcludes() []string { return []string{"/tmp/?*", "/var/tmp/?*", "/var/run/?*.pid"} }

// CustomExcludes reports whether ExcludePaths has more than the standard exclusions.
func (o Options) CustomExcludes() bool {
	return slices.ContainsFunc(o.ExcludePaths, func(p string) bool { return !slices.Contains(standardExcludes(), p) })
}

func (r *reader) excludePaths() []string {
	paths := strings.FieldsFunc(r.values[ExcludePath], func(c rune) bool { return c == '\n' || c == 0 })
	if r.boolean("stdexcludes") {
		paths = append(paths, standardExcludes()...)
	}
	return paths
}

// recipient excludes what sendmail would take for an option, a file or a program.
var recipient = regexp.MustCompile(`^\w[\w+~.=-]*(@[A-Za-z0-9.-]+)?$`)

func (r *reader) notification() Notification {
	n := Notification{
		NotificationMode: r.oneOf("notification-mode", "auto", "legacy-sendmail", "notification-system"),
		MailTo:           pveconf.SplitList(r.values["mailto"]),
		FailureOnly:      r.oneOf("mailnotification", "always", "failure") == "failure",
	}
	switch {
	case len(n.MailTo) > 0 && n.NotificationMode == "notification-system":
		n.MailTo = nil
		r.ignore("mailto", "with notification-mode=notification-system, the matchers select the recipients")
	case len(n.MailTo) == 0 && n.NotificationMode == "legacy-sendmail":
		r.ignore("notification-mode=legacy-sendmail", "mailto is not set")
	case n.NotificationMode == "legacy-sendmail": // stored jobs rely on the matchers
		r.ignore("notification-mode=legacy-sendmail", "the matchers are notified in addition to mailto; to prevent "+
			"that, exclude the type vzdump from them")
	}
	n.MailTo = slices.DeleteFunc(n.MailTo, func(to string) bool {
		if !recipient.MatchString(to) {
			r.ignore("mailto "+strconv.Quote(to), "it is neither an email address nor the name of a user")
		}
		return !recipient.MatchString(to)
	})
	if n.FailureOnly && n.NotificationMode == "notification-system" {
		n.FailureOnly = false
		r.ignore("mailnotification", "with notification-mode=notification-system, the matchers select the severities")
	}
	return n
}

// ineffective warns about the parameters that Options has no field for.
func (r *reader) ineffective() {
	r.boolean("quiet")
	if r.has("tmpdir") {
		r.ignore("tmpdir", "backups need no temporary directory; set the storage for scratch images with fleecing")
	}
	if r.has("pbs-change-detection-mode") {
		r.ignore("pbs-change-detection-mode", "it applies only to Proxmox Backup Server")
	}
	props, err := ParseProperties("performance", r.values["performance"])
	r.keep(err)
	if _, set := props.Get("max-workers"); set {
		r.ignore("performance max-workers", "disks are read sequentially; limit the load with bwlimit")
	}
	if _, set := props.Get("pbs-entries-max"); set {
		r.ignore("performance pbs-entries-max", "it applies only to Proxmox Backup Server")
	}
	known := Params()
	for _, key := range slices.Sorted(maps.Keys(r.values)) {
		if _, ok := known[key]; ok || key == "job-id" || key == "stdout" {
			continue
		}
		why := "unknown option"
		if key == "maxfiles" {
			why = fmt.Sprintf("it is obsolete; use prune-backups keep-last=%s", r.values[key])
		}
		r.ignore(key, why)
	}
}
