"""The chat's tables of tunable settings, which are added to those of a member."""

from gossipchat.chat.files.config import FilesConfig
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.storage.config import RetentionConfig

CONFIG_CLASSES: dict[str, type] = {
    "chat": ChatConfig,
    "retention": RetentionConfig,
    "files": FilesConfig,
}
