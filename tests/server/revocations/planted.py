"""Bugs that the judge must find. Each is planted between the story and the real servers."""

import shutil

from story import Story


class IgnoresSilentServers(Story):
    """`revoke` reports success although a server that is cut off still accepts the administrator."""

    steps = ('copy_kubeconfig', 'cut_off', 'revoke_administrator')

    def acknowledge(self, is_affected, is_complete):
        super().acknowledge(is_affected, is_complete=True)


class RestoreForgetsRevocations(Story):
    """A restore reads the backups as they were before a revocation."""

    steps = ('create', 'revoke_certificate', 'restore_cluster')

    def revoke(self, *arguments):
        shutil.copytree(f'{self.folder}/{super().wait_for_archive()}', f'{self.folder}/earlier')
        moments = list(self.moments)
        super().revoke(*arguments)
        self.moments = moments

    def wait_for_archive(self):
        return 'earlier'


class RevokesOnlyOneCertificate(Story):
    """The revocation of a user ends only the newest certificate."""

    steps = ('create_twice', 'revoke_user')

    def create_twice(self):
        self.create(self.create().user)

    def revoke(self, _subject, user, is_affected):
        super().revoke(self.judge.credentials[-1].certificate, user, is_affected)


BUGS = (IgnoresSilentServers, RestoreForgetsRevocations, RevokesOnlyOneCertificate)
