package provision

import (
	"bytes"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// placeAppended interprets the lines that a script has appended to a guest's file, stored at key, as its settings:
// they move out of a snapshot or pending section at the file's end, and replace an earlier value of their option.
// Any other change, and lines that are not valid, are returned as they are.
func placeAppended(key string, old, next []byte) []byte {
	text, appended := bytes.CutPrefix(next, old)
	conf, err1 := pveconf.ParseAt(key, old)
	added, err2 := pveconf.ParseAt(key, text)
	if !appended || !bytes.HasSuffix(old, []byte("\n")) || err1 != nil || err2 != nil || len(added.Sections()) > 0 {
		return next
	}
	repeats := func(key string) bool { _, set := conf.Get(key); return set }
	if len(conf.Sections()) == 0 && !slices.ContainsFunc(added.Keys(), repeats) {
		return next
	}
	for _, key := range added.Keys() {
		value, _ := added.Get(key)
		switch before, set := conf.Get(key); { // for these options, each line adds to the value
		case set && key == "description":
			value = before + "\n" + value
		case set && key == "env" && bytes.Contains(text, []byte("lxc.environment.runtime")):
			value = before + "\x00" + value
		}
		if conf.Set(key, value) != nil {
			return next
		}
	}
	if conf.Kind() == model.CT && addRawKeys(conf, added.Container().Raw) != nil {
		return next
	}
	return conf.Bytes()
}

func addRawKeys(conf *pveconf.Guest, raw []pveconf.Prop) error {
	for _, p := range raw {
		if err := conf.AddRaw(p.Key, p.Value); err != nil {
			return err
		}
	}
	return nil
}
