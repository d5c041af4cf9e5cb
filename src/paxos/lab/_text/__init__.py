"""The lab's captions, hints, lessons and stories."""
