//! Imports the values that plug-ins have stored for a user.

use althing_moving::model::Origin;
use althing_storage::{Change, GetPluginValue, ImportedIdentity, SwapPluginValue, ValueOwner};

use super::Loader;
use crate::report::{Effect, Kind};
use crate::store::PLUGIN_KEY_PREFIX;

impl Loader<'_> {
    /// Stores a value of the current account, unless the plug-in has one with this key here.
    pub(super) fn add_plugin_value(
        &mut self,
        origin: &Origin,
        plugin: &str,
        key: &str,
        json: String,
    ) -> anyhow::Result<()> {
        let Some(mut account) = self.owner.take() else { return Ok(()) };
        if !self.begin_account(&mut account, Some(ImportedIdentity::default()))? {
            return Ok(());
        }
        let user = Some(self.owner.insert(account).jid.clone());

        let id = self.store.plugins()?.iter().find(|head| head.name == plugin).map(|head| head.id);
        // Removing a plug-in deletes its values, also if another one gets its name.
        if let Some(restoration) = &mut self.restoration
            && restoration.backup.plugins()?.iter().all(|head| Some(head.id) != id)
        {
            self.report.omit(origin, &format!("the plug-in {plugin} was removed after the backup"));
            return Ok(());
        }
        let Some(id) = id else {
            self.report
                .skip(origin, &format!("the plug-in {plugin} is not installed: add it, and import again"));
            return Ok(());
        };

        let owner = ValueOwner { plugin: id, user };
        let key = format!("{PLUGIN_KEY_PREFIX}{key}");
        let read = GetPluginValue { owner: owner.clone(), key: key.clone() };
        let change =
            SwapPluginValue { owner, key, expected: Some(None), value: Some(json.into()), quota: u64::MAX };
        if let Err(error) = change.check() {
            self.report.skip(origin, &format!("a value of the plug-in {plugin} cannot be stored: {error}"));
            return Ok(());
        }

        match self.store.ask(read)? {
            None => {
                if !self.args.dry_run {
                    // The account may still be in the batch.
                    self.flush()?;
                    self.store.server.import(change.into())?;
                }
                self.report.count(Kind::PluginValues, Effect::New);
            }
            here if here == change.value => self.report.count(Kind::PluginValues, Effect::Known),
            Some(_) => {
                self.report.warn(&format!("the plug-in {plugin} has another value here, which is kept"))
            }
        }
        Ok(())
    }
}
