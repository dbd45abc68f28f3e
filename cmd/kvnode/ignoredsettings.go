package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// settingsFile is a copy of the cluster's settings in the data directory. It lets kvnode config check
// compare them with --setting without credentials, and while the node is stopped.
const settingsFile = "cluster-settings.json"

// clusterSettings is the content of settingsFile.
type clusterSettings struct {
	Level  uint64            `json:"feature_level"`
	Values map[string]uint64 `json:"settings"`
	// Adopted holds the configured values that were once in effect, or set at the first start.
	Adopted map[string]uint64 `json:"adopted"`
}

// adopt notes which configured values are in effect, or were in an earlier record.
func (c *clusterSettings) adopt(configured []fsm.Change, earlier clusterSettings) {
	c.Adopted = map[string]uint64{}
	for _, want := range configured {
		name := fsm.SettingInfos()[want.Setting].Name
		if value, ok := earlier.Adopted[name]; (ok && value == want.Value) || c.Values[name] == want.Value {
			c.Adopted[name] = want.Value
		}
	}
}

// ignored describes each configured setting that has another value in the cluster. It leaves out
// those that the cluster will still adopt when its feature level rises, and those that an operator
// has changed since they took effect.
func (c clusterSettings) ignored(configured []fsm.Change) (messages []string) {
	for _, want := range configured {
		name, set := fsm.SettingInfos()[want.Setting].Name, fsm.Command{Changes: []fsm.Change{{Setting: want.Setting}}}
		value, known := c.Values[name]
		if adopted, ok := c.Adopted[name]; ok && adopted == want.Value {
			continue
		}
		if known && set.Level() <= c.Level && value != min(want.Value, want.Setting.MaxAt(c.Level)) {
			messages = append(messages, fmt.Sprintf("setting %[1]s=%[2]d is ignored, because the cluster already has %[1]s=%[3]d; "+
				"remove it from this node's configuration, or apply it with 'kvclient settings set %[1]s=%[2]d'", name, want.Value, value))
		}
	}
	return messages
}

func (o *nodeOptions) isFirstStart() bool {
	hasData, err := datadir.HasData(o.config.DataDir)
	return err == nil && !hasData
}

// ignoredSettings compares --setting with the settings that the node last recorded.
func (o *nodeOptions) ignoredSettings() []string {
	if len(o.changes) == 0 || o.isFirstStart() {
		return nil
	}
	var recorded clusterSettings
	text, err := os.ReadFile(filepath.Join(o.config.DataDir, settingsFile))
	if err != nil || json.Unmarshal(text, &recorded) != nil {
		return []string{"settings apply only to a new cluster, and this node has no readable record of its cluster's values; " +
			"compare them with 'kvclient settings'"}
	}
	return recorded.ignored(o.changes)
}

// startRecordingSettings runs recordSettings until stop is called, which a hung disk cannot block.
func (o *nodeOptions) startRecordingSettings(ctx context.Context, s *service.Service) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done, firstStart := make(chan error, 1), o.isFirstStart()
	go func() { done <- nonblock.Run(ctx, func(ctx context.Context) { o.recordSettings(ctx, s, firstStart) }) }()
	return func() { cancel(); <-done }
}

// recordSettings logs the ignored settings once the node is ready, and keeps settingsFile current. A
// node that joins with the original configuration reports the cluster's later changes only once.
func (o *nodeOptions) recordSettings(ctx context.Context, s *service.Service, firstStart bool) {
	path := filepath.Join(o.config.DataDir, settingsFile)
	recorded, _ := os.ReadFile(path)
	var last clusterSettings
	_ = json.Unmarshal(recorded, &last) // an unreadable record counts as empty
	for reported := false; ; {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return
		}
		if !service.Ready(s.Checks()) {
			continue
		}
		current := settingsIn(s.Stats())
		current.adopt(o.changes, last)
		if !reported {
			o.logWarnings(current.ignored(o.changes))
			reported = true
		}
		if firstStart {
			for _, c := range o.changes {
				current.Adopted[fsm.SettingInfos()[c.Setting].Name] = c.Value
			}
		}
		last = current
		text, _ := json.Marshal(current) // never fails
		// A failed write is retried. The node reports a full or failing disk itself.
		if !bytes.Equal(text, recorded) && durable.WriteFile(path, text) == nil {
			recorded = text
		}
	}
}

func settingsIn(stats service.Stats) clusterSettings {
	c := clusterSettings{Level: stats.FeatureLevel, Values: map[string]uint64{}}
	for _, s := range stats.Settings {
		c.Values[s.GetName()] = s.GetValue()
	}
	return c
}
