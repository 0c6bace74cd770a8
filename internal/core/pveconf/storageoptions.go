package pveconf

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// FileOptions are the options of the storage types that keep files. An invalid value counts as absent, because earlier
// releases accepted any value; IgnoredStorageSettings reports it.
type FileOptions struct {
	// Format is the default format of new disks: "raw", "qcow2", or "" for raw.
	Format string
	// Preallocation is qemu-img's mode for new disks: "off", "metadata", "falloc", "full", or "" for off.
	Preallocation string
	// These directories come from content-dirs. They are relative to the storage; "" is the default.
	ISODir, ImportDir, SnippetDir, TemplateDir, BackupDir string
	// NoBasePath and NoSubdirs forbid creating the storage's directory, and its content directories in advance.
	NoBasePath, NoSubdirs bool
	// BasePathSet is true if the section says whether to create the directory.
	BasePathSet bool
}

// SnippetsPath is the directory that holds the storage's snippets.
func (st Storage) SnippetsPath() string {
	return path.Join(st.Path, cmp.Or(st.Files.SnippetDir, "snippets"))
}

func readFileOptions(s Section) FileOptions {
	valid := func(key string) string {
		if value, _ := s.Get(key); checkStorageValue(s, key) == nil {
			return value
		}
		return ""
	}
	off := func(key string, absent bool) bool {
		on, err := s.boolean(key, !absent)
		return err == nil && !on
	}
	dirs, _ := contentDirs(s)
	o := FileOptions{
		Preallocation: valid("preallocation"), ISODir: dirs["iso"], ImportDir: dirs["import"],
		SnippetDir:  dirs["snippets"],
		TemplateDir: dirs["vztmpl"], BackupDir: dirs[ContentBackup],
		NoBasePath: off("create-base-path", off("mkdir", false)), NoSubdirs: off("create-subdirs", off("mkdir", false)),
	}
	_, hasBase := s.Get("create-base-path")
	_, hasMkdir := s.Get("mkdir")
	o.BasePathSet = hasBase || hasMkdir
	if format := valid("format"); format == "raw" || format == "qcow2" {
		o.Format = format
	}
	return o
}

// contentDirs reads content-dirs: directories below the storage by content type.
func contentDirs(s Section) (map[string]string, error) {
	dirs := map[string]string{}
	for _, item := range s.list("content-dirs") {
		kind, dir, _ := strings.Cut(item, "=")
		clean := path.Clean("/" + dir)[1:]
		first, _, _ := strings.Cut(clean, "/")
		switch {
		case !slices.Contains(storageContents(), kind) || clean == "" || strings.Contains(dir, ".."):
			return nil, fmt.Errorf("%q is not valid; use TYPE=DIRECTORY with a directory below the storage, such as "+
				"iso=cds", item)
		case kind != "images" && kind != "rootdir" && (first == "images" || first == ".sauh"):
			return nil, fmt.Errorf("the directory %s is reserved; choose another for %s", first, kind)
		}
		dirs[kind] = clean
	}
	// Uploads are checked by content type, so one type's files must not appear as another's.
	owners := map[string]string{}
	for _, kind := range [][2]string{
		{"iso", "template/iso"}, {"import", "import"}, {"snippets", "snippets"}, {"vztmpl", "template/cache"},
	} {
		dir := cmp.Or(dirs[kind[0]], kind[1])
		// Templates differ from ISO and import images by their extension, and released versions accepted such a layout.
		if owners[dir] != "" && (kind[0] != "vztmpl" || owners[dir] == "snippets") {
			err := fmt.Errorf("%s and %s cannot share the directory %s", owners[dir], kind[0], dir)
			if kind[0] != "vztmpl" {
				return nil, err
			}
			dirs["vztmpl"] = dir + "/vztmpl" // a stored layout keeps its other directories
			return dirs, err
		}
		owners[dir] = kind[0]
	}
	// Backups must not be readable as templates or snippets, nor be uploaded as such.
	if dir := cmp.Or(dirs[ContentBackup], "dump"); owners[dir] == "snippets" || owners[dir] == "vztmpl" {
		dirs[ContentBackup] = dir + "/dump"
		return dirs, fmt.Errorf("%s and backup cannot share the directory %s", owners[dir], dir)
	}
	return dirs, nil
}

// storageKeys lists the options of a storage type. For an unsupported type, they are those that all types have.
func storageKeys(kind string) []string {
	common := []string{"content", "nodes", "disable", "late-writes", "bwlimit"}
	if kind == TypeKopia {
		common = slices.DeleteFunc(common, func(key string) bool { return key == "late-writes" })
	}
	return append(common, StorageTypeOf(kind).keys...)
}

// CheckStorageKeys refuses keys that a storage of the type does not have. In storage.cfg they are kept without effect.
func CheckStorageKeys(kind string, keys []string) error {
	known := storageKeys(kind)
	for _, k := range keys {
		if !slices.Contains(known, k) {
			return model.Invalidf(k, "storage type %s has no option %s; valid options: %s",
				kind, k, strings.Join(known, ", "))
		}
	}
	return nil
}

// CheckStorageValues refuses the values of keys that storage.cfg would keep without effect because they are invalid.
func CheckStorageValues(s Section, keys []string) error {
	for _, key := range keys {
		if err := checkStorageValue(s, key); err != nil {
			return model.Invalidf(key, "%v", err)
		}
	}
	return nil
}

var storageLimit = regexp.MustCompile(`^(clone|default|migration|move|restore)=[0-9]+(\.[0-9]+)?$`)

func checkStorageValue(s Section, key string) error {
	value, ok := s.Get(key)
	if !ok {
		return nil
	}
	expect := func(valid bool, hint string) error {
		if valid {
			return nil
		}
		return fmt.Errorf("%q is not valid; use %s", value, hint)
	}
	each := func(form *regexp.Regexp) bool {
		return !slices.ContainsFunc(s.list(key), func(item string) bool { return !form.MatchString(item) })
	}
	switch key {
	case "format":
		return expect(slices.Contains([]string{"raw", "qcow2", "vmdk", "subvol"}, value), "raw or qcow2")
	case "preallocation":
		return expect(slices.Contains([]string{"off", "metadata", "falloc", "full"}, value),
			"off, metadata, falloc or full")
	case "content-dirs":
		_, err := contentDirs(s)
		return err
	case "mkdir", "create-base-path", "create-subdirs", "krbd", "tagged_only", "snapshot-as-volume-chain":
		_, err := s.boolean(key, false)
		return expect(err == nil, "1 or 0")
	case "bwlimit":
		return expect(each(storageLimit),
			"default, clone, migration, move or restore with a limit in KiB/s, such as move=10240")
	case "prune-backups":
		_, err := ParseRetention(value)
		return err
	case "max-protected-backups":
		_, valid := Storage{Section: s}.MaxProtectedBackups()
		return expect(valid, "a number, or -1 for no limit")
	}
	return nil
}

// IgnoredStorageSettings lists the storages and options of storage.cfg that have no effect. It lists nothing for a file
// that cannot be parsed.
func IgnoredStorageSettings(text []byte) []Loss {
	all, _ := ParseStorages(text)
	var out []Loss
	for _, st := range all {
		if st.Unsupported != "" {
			out = append(out, Loss{"storage " + st.ID, "it stays inactive: " + st.Unsupported})
			continue
		}
		for _, o := range st.Section.Options {
			if why := IgnoredStorageOption(st.Section, o.Key); why != "" {
				out = append(out, Loss{"storage " + st.ID + ": " + o.Key, why})
			}
		}
	}
	return out
}

// IgnoredStorageOption says why an option of a storage's section has no effect, or only a part of its effect. It
// returns "" for an option that is absent, takes effect, or asks for what Sauh does anyway.
func IgnoredStorageOption(s Section, key string) string {
	value, ok := s.Get(key)
	on, _ := s.boolean(key, false)
	known := storageKeys(s.Type)
	switch {
	case !ok, key == "shared" && !slices.Contains(known, key) && on == StorageTypeOf(s.Type).Shared:
		return ""
	case !slices.Contains(known, key):
		return unknownStorageKey(s.Type, key)
	}
	if err := checkStorageValue(s, key); err != nil {
		return err.Error()
	}
	dirs, _ := contentDirs(s)
	client, _ := s.Get("client")
	wantsBackups := slices.Contains(s.list("content"), ContentBackup)
	reasons := map[string]struct {
		applies bool
		why     string
	}{
		"format": {value == "vmdk" || value == "subvol", "new disks get the default format; use raw or qcow2"},
		"content-dirs": {
			cmp.Or(dirs["images"], "images") != "images", "disks are always in the directory images; move them there",
		},
		"preallocation": {
			client == "qemu" && value != "off", "QEMU's built-in NFS client does not preallocate; use client kernel",
		},
		"mkdir":            {s.Type == "nfs" && !on, "the mount point is created if it is missing"},
		"create-base-path": {s.Type == "nfs" && !on, "the mount point is created if it is missing"},
		"content": {
			wantsBackups && (client == "qemu" || !StorageTypeOf(s.Type).Backups),
			"backups require a storage of type dir or kopia, or one of type nfs that the nodes mount",
		},
		"snapshot-as-volume-chain": {on, "snapshots are stored inside qcow2 files, and lvm has none"},
		"mountpoint":               {true, "container volumes are ZFS volumes, not mounted datasets"},
		"saferemove_throughput":    {true, "deleted volumes are zeroed at full speed"},
		"saferemove-stepsize":      {value != "32", "deleted volumes are zeroed in steps of 32 MiB"},
		"tagged_only":              {on, "all logical volumes with the name of a guest's disk are listed"},
		"base":                     {true, "the volume group must already exist and be visible on the node"},
		"krbd":                     {on, "QEMU always uses librbd"},
		"data-pool":                {true, "new disks store their data in the pool itself"},
	}
	if r := reasons[key]; r.applies {
		return r.why
	}
	return ""
}

func unknownStorageKey(kind, key string) string {
	plain := strings.NewReplacer("-", "", "_", "")
	for _, known := range storageKeys(kind) {
		if strings.EqualFold(plain.Replace(known), plain.Replace(key)) {
			return "unknown option; write it as " + known
		}
	}
	if slices.Contains(StorageTypeOf(kind).Secrets, key) {
		return "secrets are not read from storage.cfg; remove the line and use `sauh storage set`"
	}
	if key == "keyring" && kind == "rbd" {
		return "the key is read from /etc/ceph/ceph.client.USERNAME.keyring on each node"
	}
	return "storage type " + kind + " has no such option"
}
