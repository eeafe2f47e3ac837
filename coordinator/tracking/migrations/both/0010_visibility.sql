-- Who may read a run that was tracked outside the platform: 'tenant' or 'private'.
-- NULL: not opened yet, or stored by an earlier release. Such a run is private unless it is in an experiment.
ALTER TABLE tracked_run ADD COLUMN visibility TEXT;
