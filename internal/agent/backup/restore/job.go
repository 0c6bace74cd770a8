package restore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/backup/references"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

// kind implements the steps of a restore that differ between VMs and containers.
type kind interface {
	// plan applies the request to j.conf and lists j.volumes. It removes the disks that are not restored, and leaves
	// the lines of the others for the caller to point at their new volumes. It changes nothing outside j.
	plan(ctx context.Context, j *job) error
	// fill writes the data to j.volumes, which exist by now. It returns when the data is verified and durable.
	fill(ctx context.Context, j *job, logf guest.Logf) error
	// isolate removes the network and all access to the node and to other guests from a planned configuration.
	isolate(j *job) error
	// awaitBoot watches a guest that was just started, and returns the evidence that it has booted. If it does not boot
	// before ctx reaches its deadline, the error is a notBootedError; other errors mean that the test was inconclusive.
	awaitBoot(ctx context.Context, p *guest.Process, logf guest.Logf) (evidence string, err error)
}

// notBootedError says what was observed of a guest that did not boot.
type notBootedError string

func (e notBootedError) Error() string { return string(e) }

// job is one restore. The backup's configuration is read once, so that what is authorized is what is restored.
type job struct {
	api.GuestRestoreRequest
	source
	manifest backup.Manifest
	saved    vzdump.Saved
	storages storages.Set
	// bootTest marks the temporary guest of a boot test, which checks that a backup boots.
	bootTest bool

	// conf is the configuration to restore.
	conf    *pveconf.Guest
	volumes []volume
	// firewall replaces the guest's rules, unless it is nil.
	firewall []byte
	// references plans the cluster settings that refer to the guest, such as its HA resource. It is nil in a boot test.
	references *references.Plan
	// replaced is the configuration of the guest that the restore overwrites, or nil.
	replaced *pveconf.Guest
	// expectedFile is the configuration file that the commit expects to replace: the old guest's or the placeholder's,
	// which reserves a new ID.
	expectedFile []byte
	// messages are for the task's log.
	messages []string
}

// source is the location and name of a backup.
type source struct {
	location backup.Location
	name     string
}

func (s source) closeStream() {
	if s.location.Stream != nil {
		s.location.Stream.Close()
	}
}

// volume is a volume that a restore creates.
type volume struct {
	key string // configuration key, such as scsi0
	// device is its image in the backup, or "" if the backup has none.
	device  string
	storage string
	size    int64          // bytes
	format  storage.Format // "" is the storage's default

	// id and file are set when the volume exists.
	id   string
	file backup.Volume
}

func (j *job) warn(format string, args ...any) {
	j.messages = append(j.messages, "WARN: "+fmt.Sprintf(format, args...))
}

func (j *job) note(format string, args ...any) {
	j.messages = append(j.messages, "NOTE: "+fmt.Sprintf(format, args...))
}

// content is the content type of the guest's volumes.
func (j *job) content() string {
	if j.Kind == model.CT {
		return storage.RootDir
	}
	return storage.Images
}

// driver opens the storage for a volume of the guest, and says how to choose another if that cannot hold it.
func (j *job) driver(key, name string) (storage.Driver, error) {
	drv, err := j.storages.Driver(name)
	if err == nil {
		err = j.storages.Accepts(name, j.content())
	}
	if invalid := new(model.InvalidError); errors.As(err, &invalid) {
		err = errors.New(strings.TrimSuffix(invalid.Msg, "; use another storage"))
	}
	switch {
	case err == nil:
		return drv, nil
	case j.bootTest:
		return nil, model.Invalidf("target-storage", "%s: %v; choose a storage with --target-storage", key, err)
	}
	return nil, model.Invalidf("storage", "%s: %v; choose a storage with --storage", key, err)
}

// images returns the request that writes the backup's images to the job's volumes.
func (j *job) images() backup.RestoreRequest {
	r := backup.RestoreRequest{Volumes: map[string]backup.Volume{}}
	for _, v := range j.volumes {
		if v.device != "" {
			r.Volumes[v.device] = v.file
		}
	}
	return r
}

// attach changes the volume's line in conf so that it refers to the volume ID id.
func (v volume) attach(conf *pveconf.Guest, id string) error {
	keys, option := pveconf.KeysOf(conf.Kind()), "file"
	if conf.Kind() == model.CT {
		option = "volume"
	}
	for _, d := range conf.Disks() {
		if d.Key == v.key {
			props := d.Props.Without("format", "import-from").Set(option, id).Set("size", units.FormatSize(v.size))
			return conf.Set(v.key, keys.Print(v.key, props))
		}
	}
	return model.Errorf(model.ErrInvalid, "the backup has data for %s, which its configuration lacks", v.key)
}
